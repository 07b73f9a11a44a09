//! What the placement saves and costs, as `admin status` says it.

use std::time::Duration;

use client::Traffic;
use client::proto::{BalancerStatus, ExposedShard, PlacementAccount, RegionWaits};
use serde_json::{Map, Value, json};

use crate::text::{self, escaped};

/// A smaller saving is not worth a weaker goal.
const ZONE_SAVING_MICROS_MIN: u64 = 1_000;

/// The mean waits of some accesses, in microseconds.
struct Means {
    actual: u64,
    one_region: u64,
    zone_goal: u64,
}

impl Means {
    /// `None` without accesses.
    fn of(rows: &[RegionWaits]) -> Option<Self> {
        let sum = |field: fn(&RegionWaits) -> u64| rows.iter().map(field).sum::<u64>();
        let mean = |field| sum(field).checked_div(sum(|row| row.accesses));
        Some(Self {
            actual: mean(|row| row.actual_micros)?,
            one_region: mean(|row| row.one_region_micros)?,
            zone_goal: mean(|row| row.zone_goal_micros)?,
        })
    }
}

/// The line on clients' waits, and the one on bytes between regions.
pub(crate) fn account_lines(status: Option<&BalancerStatus>) -> [String; 2] {
    match status.map(|status| &status.account) {
        None => ["not known to this host"; 2].map(str::to_owned),
        Some(None) => ["not measured"; 2].map(str::to_owned),
        Some(Some(account)) => [waits_text(account), traffic_text(account)],
    }
}

fn waits_text(account: &PlacementAccount) -> String {
    let span = text::length(Duration::from_millis(account.span_ms));
    let Some(means) = Means::of(&account.recent) else {
        return format!("no accesses in the last {span}");
    };
    let compared = match account.one_region.as_bytes() {
        [] => String::new(),
        region => format!(
            "; in one region ({}) they would wait {}",
            escaped(region),
            ms(means.one_region)
        ),
    };
    format!(
        "clients wait {} for distance{compared} (last {span})",
        ms(means.actual)
    )
}

fn traffic_text(account: &PlacementAccount) -> String {
    let per_s = |bytes: u64| text::bytes(bytes.saturating_mul(1_000) / account.span_ms.max(1));
    let counts = Traffic::of(&account.traffic).by_purpose();
    let parts = Traffic::PURPOSES.into_iter().zip(counts);
    let parts = Vec::from_iter(parts.map(|(purpose, bytes)| format!("{purpose} {}", per_s(bytes))));
    match counts.iter().sum() {
        0 => "no traffic".to_owned(),
        total => format!("{}/s: {}", per_s(total), parts.join(", ")),
    }
}

/// What the survival goal `zone` would save and give up, as a paragraph to append; empty if it would save nothing.
pub(crate) fn zone_goal_text(status: Option<&BalancerStatus>) -> String {
    let advice = || {
        let account = status?.account.as_ref()?;
        let (exposed, means) = (account.zone_exposed_shards?, Means::of(&account.recent)?);
        let saved = means
            .actual
            .checked_sub(means.zone_goal)
            .filter(|saved| *saved >= ZONE_SAVING_MICROS_MIN)?;
        let survivors = match exposed {
            0 => "Already now, each such shard depends on one region.".to_owned(),
            _ => format!(
                "{} would no longer survive the loss of a region.",
                text::counted(exposed, "shard")
            ),
        };
        Some(format!(
            "\n\nWith `godwit admin rules set --survive zone`, clients would wait {}, which is {} less.\n\
             In return, a shard is unavailable while its home's region is down, and loses its latest writes if that\n\
             region never returns. {survivors}",
            ms(means.zone_goal),
            ms(saved),
        ))
    };
    advice().unwrap_or_default()
}

/// The shards whose users would suffer from the loss of another region, as a paragraph to append.
pub(crate) fn at_risk_text(status: Option<&BalancerStatus>) -> String {
    let account = status.and_then(|status| status.account.as_ref());
    let Some(account) = account.filter(|account| !account.at_risk.is_empty()) else {
        return String::new();
    };
    let row = |shard: &ExposedShard| {
        let cells = [
            &shard.shard_id.to_string(),
            &shard.used_from.join(", "),
            &shard.region,
            &shard.remedy,
        ];
        cells.map(|cell| escaped(cell.as_bytes()))
    };
    let columns = ["shard", "used from", "stops without", "remedy"].map(text::words);
    format!(
        "\n\nThe loss of one region would stop {} that several regions use:\n\n{}",
        text::counted(account.at_risk_count, "shard"),
        text::table(columns, account.at_risk.iter().map(row))
    )
}

/// The same for scripts, by region and by pair of regions.
pub(crate) fn account_document(account: &PlacementAccount) -> Value {
    let waits = |rows: &[RegionWaits]| {
        let means = Means::of(rows);
        let zone_goal = means.as_ref().filter(|_| account.zone_exposed_shards.is_some());
        json!({
            "accesses": rows.iter().map(|row| row.accesses).sum::<u64>(),
            "wait_micros": means.as_ref().map(|it| it.actual),
            "one_region_wait_micros": means.as_ref().map(|it| it.one_region),
            "zone_goal_wait_micros": zone_goal.map(|it| it.zone_goal),
        })
    };
    let region = |row: &RegionWaits| {
        let mut document = waits(std::slice::from_ref(row));
        document["region"] = json!((!row.region.is_empty()).then_some(&row.region));
        document
    };
    let traffic = Traffic::of(&account.traffic);
    let pairs = traffic.pairs().map(|(from, to, counts)| {
        let bytes = Traffic::PURPOSES.into_iter().zip(counts);
        let bytes = Map::from_iter(bytes.map(|(purpose, bytes)| (purpose.to_owned(), bytes.into())));
        json!({ "from": from, "to": to, "bytes": bytes })
    });
    let saved = account
        .total
        .iter()
        .map(|row| row.one_region_micros as i64 - row.actual_micros as i64);
    let mut document = waits(&account.recent);
    document["span_ms"] = account.span_ms.into();
    document["one_region"] = json!((!account.one_region.is_empty()).then_some(&account.one_region));
    document["regions"] = account.recent.iter().map(region).collect();
    document["saved_total_micros"] = saved.sum::<i64>().into();
    document["zone_exposed_shards"] = account.zone_exposed_shards.into();
    let at_risk = |it: &ExposedShard| json!({"shard_id": it.shard_id, "region": it.region, "used_from": it.used_from, "remedy": it.remedy});
    document["at_risk"] = account.at_risk.iter().map(at_risk).collect();
    document["at_risk_count"] = account.at_risk_count.into();
    document["traffic"] = pairs.collect();
    document
}

fn ms(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn means_are_over_accesses_and_zone_is_advised_only_under_the_default_goal() {
        let row = |region: &str, accesses: u64, waits_ms: [u64; 3]| {
            let [actual_micros, one_region_micros, zone_goal_micros] =
                waits_ms.map(|ms| ms * 1_000 * accesses);
            RegionWaits {
                region: region.into(),
                accesses,
                actual_micros,
                one_region_micros,
                zone_goal_micros,
            }
        };
        let mut traffic = Traffic::default();
        traffic.add("eu", "us", [8_000, 0, 0, 0, 1_000]);
        traffic.add("us", "eu", [2_000, 0, 0, 4_000, 1_000]);
        let mut account = PlacementAccount {
            span_ms: 20_000,
            recent: vec![row("eu", 10, [80, 160, 2]), row("us", 30, [80, 80, 2])],
            one_region: "us".into(),
            traffic: traffic.rows(),
            zone_exposed_shards: Some(2),
            ..PlacementAccount::default()
        };
        let status = |account: &PlacementAccount| BalancerStatus {
            account: Some(account.clone()),
            ..BalancerStatus::default()
        };
        assert_eq!(
            account_lines(Some(&status(&account))),
            [
                "clients wait 80.0 ms for distance; in one region (us) they would wait 100.0 ms (last 20.0 s)",
                "800 B/s: replication 500 B, standbys 0 B, moves 0 B, forwarded 200 B, control 100 B"
            ]
        );
        let advice = zone_goal_text(Some(&status(&account)));
        assert!(
            advice.contains("wait 2.0 ms, which is 78.0 ms less") && advice.contains("2 shards would"),
            "{advice}"
        );
        assert_eq!(
            account_document(&account)["regions"][0]["one_region_wait_micros"],
            160_000
        );
        account.zone_exposed_shards = None;
        assert_eq!(zone_goal_text(Some(&status(&account))), "");
        account.recent.clear();
        assert_eq!(waits_text(&account), "no accesses in the last 20.0 s");
    }
}
