//! An import that follows etcd, from the verified copy until etcd's writers have stopped.

use std::time::Duration;

use godwit_backup::Progress;
use godwit_etcd::copy::{FollowError, Follower, LoadError, Loader, Summary};
use godwit_etcd::{Client, Code};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::EtcdSource;
use super::source::{connect_to_etcd, unreadable};
use super::users::Users;
use crate::KeyspaceError;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// For leases, users and the progress line.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Without a put for this long, the writers count as stopped.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// The same if nobody has said that they were stopped, and how long the import waits for such a pause.
const UNANNOUNCED_IDLE_MIN: Duration = Duration::from_secs(3);
const UNANNOUNCED_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const OUTAGE_MAX: Duration = Duration::from_secs(120);

/// When an import stops following.
pub(crate) enum Finish {
    /// Once the operator says so, and the writers have stopped.
    OnRequest(watch::Receiver<bool>),
    /// Once the writers have stopped. It fails if they have not by `deadline`, which is set when it first
    /// catches up.
    WhenIdle { deadline: Option<Instant> },
}

pub(crate) struct Following<'a> {
    pub(crate) name: &'a str,
    pub(crate) source: &'a EtcdSource,
    pub(crate) tell: Progress<'a>,
    pub(crate) etcd: &'a mut Client,
    pub(crate) loader: &'a mut Loader,
    pub(crate) users: &'a mut Users,
    pub(crate) follower: Follower,
    pub(crate) finish: Finish,
}

impl Following<'_> {
    /// Leaves the loader ready to publish. Outlasts elections, restarts and expired tokens on both sides.
    pub(crate) async fn run(mut self) -> Result<Summary, KeyspaceError> {
        let mut failing_since = None;
        loop {
            match self.round().await {
                Ok(Some(summary)) => return Ok(summary),
                Ok(None) => failing_since = None,
                Err(error) => {
                    if is_final(&error)
                        || failing_since.get_or_insert_with(Instant::now).elapsed() > OUTAGE_MAX
                    {
                        return Err(error);
                    }
                    (self.tell)(format!("warning: trying again after: {error}"));
                    sleep(RETRY_PAUSE).await;
                    if let Ok(etcd) = connect_to_etcd(self.source).await {
                        *self.etcd = etcd;
                    }
                }
            }
        }
    }

    /// Synchronizes everything, and then either finishes or follows the keys until the next round is due.
    async fn round(&mut self) -> Result<Option<Summary>, KeyspaceError> {
        let source = self.source;
        let failed = |error| match error {
            FollowError::Source(status) => unreadable(source, status),
            FollowError::Copy(error) => error.into(),
        };
        // Only a round that began after the operator's word has seen the writers' last requests.
        let (is_last, began) = (self.may_finish(), Instant::now());
        self.users.fetch(self.etcd).await?;
        self.users.protect(self.loader).await?;
        self.follower.sync_leases(self.etcd).await.map_err(failed)?;
        if is_last && self.follower.idle_time() > began.elapsed() {
            return self
                .follower
                .finish(self.etcd, self.loader)
                .await
                .map(Some)
                .map_err(failed);
        }
        if let Finish::WhenIdle { deadline } = &mut self.finish
            && Instant::now() >= *deadline.get_or_insert(Instant::now() + UNANNOUNCED_WAIT_MAX)
            && self.follower.idle_time() < UNANNOUNCED_IDLE_MIN
        {
            return Err(KeyspaceError::Busy);
        }
        self.tell_progress(began.elapsed());
        let due = Instant::now() + SYNC_INTERVAL;
        while Instant::now() < due && !self.may_finish() {
            sleep(POLL_INTERVAL).await;
            self.follower.catch_up(self.etcd).await.map_err(failed)?;
        }
        Ok(None)
    }

    fn may_finish(&self) -> bool {
        match &self.finish {
            Finish::OnRequest(is_asked) => *is_asked.borrow() && self.follower.idle_time() >= IDLE_MIN,
            Finish::WhenIdle { .. } => self.follower.idle_time() >= UNANNOUNCED_IDLE_MIN,
        }
    }

    fn tell_progress(&self, lag: Duration) {
        let advice = match &self.finish {
            Finish::OnRequest(is_asked) if !*is_asked.borrow() => format!(
                "stop etcd's writers, then type `finish` or run `kill -USR1 {}`",
                std::process::id()
            ),
            _ => "waiting for etcd's writers to stop".to_owned(),
        };
        let (name, revision, lag) = (self.name, self.follower.revision(), lag.as_secs_f64());
        (self.tell)(format!(
            "keyspace {name}: following at revision {revision}, {lag:.1} s behind; {advice}"
        ));
    }
}

fn is_final(error: &KeyspaceError) -> bool {
    match error {
        KeyspaceError::Source { status, .. } | KeyspaceError::Users(status) => {
            status.code() == Code::OutOfRange
        }
        KeyspaceError::Load(LoadError::Cluster(status)) => {
            !matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
        }
        _ => true,
    }
}
