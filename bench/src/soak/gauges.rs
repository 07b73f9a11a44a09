//! What a host's metrics say of its memory: the parts that it counts, and the things that could pile up.

use anyhow::{Context, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::report::MIB;

pub(super) const ANONYMOUS: &str = "MiB: anonymous";
const PARTS: [(&str, &str); 5] = [
    ("key index", "godwit_index_bytes"),
    ("log cache", "godwit_raft_log_cached_bytes"),
    ("memtables", "godwit_storage_dirty_bytes"),
    ("reserved for clients", "godwit_memory_reserved_bytes"),
    ("row cache", "godwit_row_cache_bytes"),
];
const COUNTS: [(&str, &str); 6] = [
    ("keys", "godwit_storage_keys"),
    ("open files", "process_open_fds"),
    ("replicas", "godwit_raft_groups"),
    ("sessions", "godwit_sessions"),
    ("versions", "godwit_storage_versions"),
    ("watches", "godwit_watches"),
];

/// Asks a host's `monitoring.listen`.
pub(super) async fn read(address: &str) -> anyhow::Result<Vec<(String, f64)>> {
    let (mut stream, mut page) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    stream.read_to_string(&mut page).await?;
    parse(&page).with_context(|| format!("the metrics of {address}"))
}

fn parse(page: &str) -> anyhow::Result<Vec<(String, f64)>> {
    let anonymous = sum(page, "godwit_memory_used_bytes")? / MIB;
    let (mut gauges, mut rest) = (vec![(ANONYMOUS.to_owned(), anonymous)], anonymous);
    for (name, metric) in PARTS {
        let part = sum(page, metric)? / MIB;
        gauges.push((format!("{ANONYMOUS}: {name}"), part));
        rest -= part;
    }
    gauges.push((format!("{ANONYMOUS}: the rest"), rest));
    for (name, metric) in COUNTS {
        gauges.push((format!("number of {name}"), sum(page, metric)?));
    }
    Ok(gauges)
}

/// Over all labels.
fn sum(page: &str, metric: &str) -> anyhow::Result<f64> {
    let value = |line: &str| {
        let labels_and_value = line
            .strip_prefix(metric)
            .filter(|rest| rest.starts_with([' ', '{']))?;
        labels_and_value.rsplit(' ').next()?.parse::<f64>().ok()
    };
    let values = Vec::from_iter(page.lines().filter_map(value));
    ensure!(!values.is_empty(), "there is no {metric}");
    Ok(values.iter().sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_its_labels_and_must_exist() {
        let page = "# HELP groups 9\ngroups{role=\"a b\"} 3\ngroups{role=\"c\"} 6\ngroups_idle 5\n";
        assert_eq!(
            ["groups", "groups_idle", "group"].map(|it| sum(page, it).ok()),
            [Some(9.0), Some(5.0), None]
        );
    }
}
