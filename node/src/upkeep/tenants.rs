//! Samples what each tenant takes, for the rates that operators see.

use std::time::Duration;

use crate::host::Host;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn sample_tenants(host: Host) {
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        host.sample_tenants();
    }
}
