//! A host restarts with a memory limit that it already exceeds, and raises `NOMEMORY`.

use std::time::Duration;

use super::fault::{Cure, Struck};
use super::field::{Field, host_name};

pub(super) const NAMES: [&str; 1] = ["no-memory"];

const LIMIT_BYTES: u64 = 4 << 20;
const ALARM_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn strike(name: &str, field: &Field<'_>) -> anyhow::Result<Option<Struck>> {
    let cluster = field.cluster;
    let Some(host) = field.take_one(&cluster.running()) else {
        return Ok(None);
    };
    field.begin(name, vec![host_name(host)]);
    cluster.kill(host)?;
    let limit = (
        "GODWIT_LIMITS__MEMORY_BYTES_MAX".to_owned(),
        LIMIT_BYTES.to_string(),
    );
    cluster.start_armed(host, &[limit])?;
    let (admin, address) = (cluster.admin()?, cluster.address_of(host));
    let raised = async {
        loop {
            tokio::time::sleep(POLL_PAUSE).await;
            let alarms = admin.usage_of(&address).await.unwrap_or_default().alarms;
            if alarms.iter().any(|alarm| alarm.kind == "NOMEMORY") {
                return;
            }
        }
    };
    if tokio::time::timeout(ALARM_TIMEOUT, raised).await.is_ok() {
        field.count(name);
    }
    Ok(Some(Struck {
        name: name.to_owned(),
        taken: vec![host],
        cure: Cure::StartAnew(vec![host]),
    }))
}
