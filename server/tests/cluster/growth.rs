//! A host that joins gets its share without waiting for a window to end.

use std::time::UNIX_EPOCH;

use client::AdminError;
use client::proto::CloseWindowRequest;

use super::harness::{Cluster, PATIENCE, eventually};

/// A day, which no wait here outlasts.
const WINDOW_S: u64 = 86_400;

/// Ends the two windows before the open one, since a small cluster is not balanced before it has seen two.
async fn end_earlier_windows(cluster: &Cluster) {
    let admin = cluster
        .client()
        .await
        .with_deadline(PATIENCE)
        .admin_client()
        .unwrap();
    eventually("the balancer has begun", || async {
        let status = admin.status().await.map_err(|error| error.to_string())?;
        let has_begun = status.balancer.as_ref().is_some_and(|it| !it.policy.is_empty());
        has_begun.then_some(()).ok_or(format!("{status:?}"))
    })
    .await;
    let open = UNIX_EPOCH.elapsed().unwrap().as_secs() / WINDOW_S;
    for window in [open - 2, open - 1] {
        eventually("a window ends", || async {
            match admin
                .close_window(CloseWindowRequest { window, settle_ms: 0 })
                .await
            {
                // An earlier call has ended it.
                Ok(_) | Err(AdminError::Refused { .. }) => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn balance_proposes_within_a_window_and_does_not_overshoot() {
    let setting = format!("profiler.window_ms={WINDOW_S}000");
    let mut cluster = Cluster::start_with(3, 8, &[&setting]).await;
    end_earlier_windows(&cluster).await;
    let new = cluster.add_host();
    cluster.hosts[new].settings = vec![setting];
    cluster.hosts[new].start("");
    let moves = async || {
        Vec::from_iter(
            cluster
                .migrations()
                .await
                .into_iter()
                .filter(|known| known.kind == "move" && known.origin == "balance"),
        )
    };
    eventually("a quarter of the replicas have moved", || async {
        let moves = moves().await;
        let done = moves
            .iter()
            .filter(|known| known.state.eq_ignore_ascii_case("done"))
            .count();
        (done == 6).then_some(()).ok_or(format!("{moves:?}"))
    })
    .await;
}
