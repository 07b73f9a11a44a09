//! The tasks of a term: where they start, and the loops that schedule the work of several parts in a fixed order.

use std::sync::Arc;
use std::time::Duration;

use godwit_control::reminder::Reminder;
use placement::ClusterVersion;
use tokio_util::sync::CancellationToken;

use super::Controller;
use crate::migrator::{Migrator, Workers};
use crate::term::TICK;

const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// How often debris is looked for, and shards that are too large.
const SHARDS_PAUSE: Duration = Duration::from_secs(5);

impl Controller {
    /// Controls the cluster until this term ends, and then ends its tasks.
    pub fn run(self: Arc<Self>) -> client::BoxFuture<()> {
        Box::pin(self.run_term())
    }

    async fn run_term(self: Arc<Self>) {
        let deposed = CancellationToken::new();
        let _guard = deposed.clone().drop_guard();
        self.spawn_until(&deposed, self.observer.clone().observe_hosts());
        if !self.term.supports(ClusterVersion::SERVED_MIN) {
            self.spawn_until(&deposed, self.repairer.clone().upgrade());
            // The next term of control starts all tasks.
            return self.repairer.await_served_version().await;
        }
        self.spawn_until(&deposed, self.clone().tend());
        self.spawn_until(&deposed, self.repairer.clone().upgrade());
        self.spawn_until(&deposed, self.rebalancer.clone().balance());
        self.spawn_until(&deposed, self.rebalancer.clone().react());
        let mut changes = self.term.changes();
        let mut working = Workers::default();
        while self.term.in_control() {
            if self.repairer.must_rewind() {
                deposed.cancel();
                return self.repairer.rewind().await;
            }
            changes.borrow_and_update();
            self.term.clock().follow(self.term.state().now_ms());
            if self.term.clock().has_stepped_back() {
                return tracing::warn!("this host's clock was set back; restarting the controller");
            }
            working.forget_ended();
            for migration in self.migrator.due(&working) {
                let ended = working.add(migration);
                let driving = self.migrator.clone().drive(migration);
                self.spawn_until(&deposed, async move {
                    let _ended = ended;
                    driving.await;
                });
            }
            drop(tokio::time::timeout(TICK, changes.changed()).await);
        }
    }

    /// Spawns a task that ends with this term of control.
    fn spawn_until(&self, deposed: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
        let deposed = deposed.clone();
        self.term.spawn(async move {
            deposed.run_until_cancelled(task).await;
        });
    }

    /// Tends the cluster for as long as this controller is in control.
    async fn tend(self: Arc<Self>) {
        // Beside each other: what waits for a silent host must not keep it, or another one, from being noticed as lost.
        tokio::join!(
            self.tend_hosts(),
            self.repairer.tend_repairs(),
            self.repairer.tend_starts(),
            self.tend_shards(),
            self.repairer.adopt_shards(),
            self.collections.reconcile_entities(),
            self.collections.follow_locators(),
            self.collections.find_own_shards(),
            self.collections.learn_mover_rules(),
            self.repairer.audit_replicas(),
            self.publish_backlog(),
            self.partitioner.make_splits(),
            self.partitioner.make_merges()
        );
    }

    /// Asks no host anything.
    async fn tend_hosts(&self) {
        loop {
            self.repairer.notice_hosts().await;
            self.migrator.log_conditions().await;
            self.collections.refresh_slots().await;
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    async fn tend_shards(&self) {
        let [mut shortage, mut strays, mut searches] = <[Reminder; 3]>::default();
        loop {
            tokio::time::sleep(SHARDS_PAUSE).await;
            self.repairer.clear_strays(&mut strays).await;
            self.repairer.destroy_dropped().await;
            let warn = move |this: &Migrator| {
                this.warn_of_shortage(&mut shortage);
                shortage
            };
            shortage = self.term.off_runtime(&self.migrator, warn).await;
            self.partitioner.split_large(&mut searches).await;
        }
    }
}
