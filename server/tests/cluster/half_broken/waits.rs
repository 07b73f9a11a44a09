//! A migration says what it waits for, and ends if that cannot come.

use crate::command_line::Shell;
use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_split_and_a_merge_name_the_silent_host_and_the_merge_ends_with_its_death() {
    let mut cluster = Cluster::start_with(3, 3, &["balancer.enabled=false"]).await;
    let silent = cluster.index_of(3).await;
    cluster.hosts[silent].kill();
    let mut addresses = cluster.addresses();
    addresses.remove(silent);
    // Either host may have to ask the controller.
    for address in addresses.chunks(1) {
        Shell::new(address).run("retry bash -c '$G admin alarms | grep HOSTDOWN'");
    }
    let sh = Shell::new(&addresses);
    sh.run(
        "$G admin split 1 --at 0 --wait 2>split & split=$!
         $G admin merge 2 --wait 2>merge & merge=$!
         retry grep 'waiting for host 3, which does not answer' split
         retry grep 'has not started: waiting for host 3' merge
         for host in ${GODWIT_CONNECT/,/ }; do
             test $(g --connect $host admin migrations | grep -c 'waiting for host 3') = 2
         done
         g admin limits --dead-after 5s
         wait $split
         if wait $merge; then exit 1; fi",
    );
    let ended = cluster.migrations().await;
    let merge = ended.iter().find(|migration| migration.kind == "merge").unwrap();
    assert!(
        merge.state == "Rejected" && merge.waits_for.is_empty(),
        "{merge:?}"
    );
}
