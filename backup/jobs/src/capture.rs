//! Reading a serving cluster into a backup's directory: the shards, then the keyspaces, then the settings.

use std::io;
use std::path::Path;
use std::time::Instant;

use client::{Client, KeyRange, Location, StaleAnswers};
use godwit_backup::{
    self as backup, CreateError, Form, History, Manifest, Order, Progress, Source, Unavailable,
};
use godwit_etcd::admin::Admin;
use placement::{SavedPolicy, Settings};
use rand::TryRng;

use crate::env::now_ms;
use crate::history::Historian;
use crate::keyspace::backup as keyspaces;
use crate::outage::Prober;
use crate::settings::{self, Cluster};
use crate::{BackupError, Env};

/// The connections to a cluster, which a continuous backup keeps from one point to the next.
pub(crate) struct Capture<'a> {
    cluster: Cluster<'a>,
    source: Source,
    admin: Admin,
    historian: Historian,
    /// `None` makes every backup hold whole keyspaces and the settings.
    continuity: Option<Continuity>,
    /// Whether a backup fails if the rules or the passwords cannot be read.
    needs_all_settings: bool,
}

/// What lets an incremental backup omit what its base has.
#[derive(Default)]
struct Continuity {
    leases: keyspaces::Leases,
    /// The id of the last backup, and its settings.
    last: Option<(String, Option<Settings>)>,
    /// The last rules that could be read. They stand in while the placement group does not answer.
    policy: Option<SavedPolicy>,
}

/// A finished backup.
pub(crate) struct Captured {
    pub(crate) manifest: Manifest,
    /// It holds no write that began after this instant.
    pub(crate) taken: Instant,
}

impl Captured {
    /// [`Self::taken`] as a Unix time, rounded up.
    pub(crate) fn time_ms(&self) -> u64 {
        let elapsed_ms = self.taken.elapsed().as_millis() as u64;
        (now_ms() + 1).saturating_sub(elapsed_ms)
    }
}

impl<'a> Capture<'a> {
    pub(crate) async fn connect(env: &'a Env) -> Result<Self, BackupError> {
        // A backup copies what is left, which matters most when the placement group has lost its quorum.
        let cluster = Cluster {
            env,
            admin: env.admin().await?.with_stale_answers(StaleAnswers::Accept),
        };
        let cluster_id = cluster.id().await?;
        let client = env.client(Some(cluster_id.clone())).await?;
        let admin = env
            .cluster
            .keyspaces()
            .await?
            .with_stale_answers(StaleAnswers::Accept);
        Ok(Self {
            cluster,
            historian: Historian::new(client.for_bulk(), admin.clone()),
            source: Source {
                client: client.for_bulk(),
                cluster_id,
                shards: Vec::new(),
            },
            admin,
            continuity: None,
            needs_all_settings: false,
        })
    }

    /// Makes a backup fail if the rules or the passwords cannot be read.
    pub(crate) async fn require_all_settings(&mut self) -> Result<(), BackupError> {
        self.needs_all_settings = true;
        // A backup reads the settings last. An outage may be over by then, and a lack of rights is not.
        match self.cluster.settings().await {
            Ok(read) if read.rights.lacks_passwords => settings::refuse_gaps(&read),
            _ => Ok(()),
        }
    }

    /// Makes incremental backups save only the changes of keyspaces and settings.
    pub(crate) fn continuous(mut self, policy: Option<SavedPolicy>) -> Self {
        self.continuity = Some(Continuity {
            policy,
            ..Continuity::default()
        });
        self
    }

    /// Makes the next backup hold the settings, changed or not.
    pub(crate) fn forget_settings(&mut self) {
        if let Some(continuity) = &mut self.continuity {
            continuity.last = None;
        }
    }

    pub(crate) fn policy(&self) -> Option<&SavedPolicy> {
        self.continuity.as_ref()?.policy.as_ref()
    }

    /// See [`Historian::advance`].
    pub(crate) async fn advance_history(
        &mut self,
        base: Option<(&Manifest, &History)>,
        next: &Manifest,
    ) -> Result<History, BackupError> {
        Box::pin(self.historian.advance(base, next)).await
    }

    pub(crate) fn prober(&self) -> Prober {
        Prober {
            client: self.source.client.clone(),
            admin: self.admin.clone(),
        }
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.source.cluster_id
    }

    pub(crate) async fn run(
        &mut self,
        order: Order,
        form: Form,
        lost: &Unavailable,
        progress: Progress<'_>,
    ) -> Result<Captured, BackupError> {
        self.list_shards().await;
        if lost.ranges.covers(&KeyRange::all()) && !self.has_available_keyspace(lost).await {
            return Err(BackupError::NothingAvailable);
        }
        let (directory, base) = (
            order.folder.clone(),
            order.base.as_ref().map(|base| &base.manifest),
        );
        let earlier = base.map(|base| base.keyspaces.clone()).unwrap_or_default();
        let last = self.continuity.as_mut().and_then(|it| it.last.take());
        let inherited = last.filter(|(id, _)| base.is_some_and(|base| base.id == *id));
        let (env, mut settings, mut keyspaces_at) = (self.cluster.env, None, None);
        let rest = async {
            let following = self.continuity.as_mut().map(|it| (&earlier[..], &mut it.leases));
            let files = Box::pin(keyspaces::save_all(
                &self.admin,
                &directory,
                &lost.keyspaces,
                following,
                env.progress,
            ))
            .await?;
            keyspaces_at = (!files.is_empty()).then(Instant::now);
            // Last, so that the rights are at least as new as the data that they protect.
            let mut read = self.cluster.settings().await?;
            if let Some(Continuity { policy, .. }) = &mut self.continuity {
                if read.policy.is_none() && policy.is_some() {
                    env.tell("warning: the placement group does not answer; keeping the last known rules");
                    read.policy = policy.clone();
                }
                policy.clone_from(&read.policy);
            }
            if self.needs_all_settings {
                settings::refuse_gaps(&read)?;
            }
            settings = Some(read);
            if inherited.is_none_or(|(_, inherited)| inherited != settings) {
                settings::save(settings.as_ref(), &directory, env.progress)?;
            }
            Ok::<_, BackupError>(files)
        };
        let (manifest, cut_at) = Box::pin(backup::create_timed(
            &self.source,
            order,
            form,
            lost,
            progress,
            rest,
        ))
        .await?;
        if let Some(continuity) = &mut self.continuity {
            continuity.last = Some((manifest.id.clone(), settings));
        }
        Ok(Captured {
            manifest,
            taken: keyspaces_at.unwrap_or(cut_at),
        })
    }

    async fn has_available_keyspace(&self, lost: &Unavailable) -> bool {
        let keyspaces = self.admin.list().await.unwrap_or_default();
        keyspaces
            .iter()
            .any(|it| !lost.keyspaces.contains(&it.settings.name))
    }

    async fn list_shards(&mut self) {
        let client = &self.source.client;
        if !self.source.shards.is_empty() {
            // An outdated map only costs a redirect.
            drop(client.refresh_map().await);
        }
        self.source.shards = shards_of(client);
    }
}

/// Their ids and keys, from the shard map, which every host serves without the placement group.
pub(crate) fn shards_of(client: &Client) -> Vec<(u64, KeyRange)> {
    let next = |shard: &Location| (!shard.range.end.is_empty()).then(|| client.locate(&shard.range.end));
    let shards = std::iter::successors(Some(client.locate(b"")), next);
    shards.map(|shard| (shard.shard_id, shard.range)).collect()
}

pub(crate) fn new_id(folder: &Path) -> Result<String, CreateError> {
    let mut bytes = [0; 16];
    let drawn = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
    drawn.map_err(|error| CreateError::File {
        path: folder.to_owned(),
        source: io::Error::other(error),
    })?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
