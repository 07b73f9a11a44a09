//! The order of a restore: everything into a new cluster, a part into a live one, or only the count of what
//! would change. The whole chain is verified, and every refusal made, before the first write.
//!
//! An empty cluster is closed before the backup is read (`provisional`). One that is in use is closed only after its
//! settings are restored, and only where the restore writes.

use std::collections::BTreeSet;

use client::Client;
use client::proto::{BeginRestoreRequest, KeyRun, UnfinishedRestore};
use godwit_backup::{
    self as backup, Chain, Differences, Fence, KeyspaceFile, NewerKeys, Part, RestoreError, RestoreOptions,
    Selection,
};
use godwit_etcd::admin::Admin;
use placement::{Keyspace, Settings};

use super::jurisdictions::Jurisdictions;
use super::provisional::{self, is_provisional};
use super::{RestoreJob, RestoreOutcome, RestoredKeys, Scope};
use crate::error::listed;
use crate::keyspace::backup as keyspaces;
use crate::keyspace::names::{self, Reuse};
use crate::missing::missing;
use crate::settings::{self, Cluster};
use crate::{BackupError, Env, KeyspaceError};

pub(crate) async fn run(
    env: &Env,
    job: &RestoreJob,
    selection: Option<Selection>,
    chain: &Chain,
) -> Result<RestoreOutcome, BackupError> {
    let saved = settings::read_latest(chain)?;
    let missing = missing(&chain.latest().manifest);
    if !missing.is_empty() && !job.allow_partial {
        return Err(BackupError::Partial(missing));
    }
    // Nothing says which keys the writes that it lacks have made.
    if !missing.is_empty() && job.exact && chain.latest().manifest.offline {
        return Err(BackupError::ExactFromRescue);
    }
    let target = Target {
        client: env.client(None).await?.for_bulk(),
        admin: env.cluster.keyspaces().await?,
        cluster: Cluster {
            env,
            admin: env.admin().await?,
        },
        job,
        chain,
        saved,
    };
    let keyspaces = target.selected_keyspaces()?;
    if let Some(saved) = &target.saved {
        target.cluster.check_mode(saved, job).await?;
    }
    if let Some(selection) = &selection {
        target.check_collections(&selection.part)?;
    }
    let (saved_id, own_id) = (&chain.latest().manifest.cluster_id, target.cluster.id().await?);
    if job.exact && *saved_id != own_id && !job.allow_other_cluster {
        let (saved, found) = (saved_id.clone(), own_id);
        return Err(BackupError::ExactFromAnother { saved, found });
    }
    if target.is_part() && *saved_id != own_id {
        env.tell(format!(
            "warning: the backup is of cluster {saved_id}, and this is cluster {own_id}"
        ));
    }
    let (may_replace, flag) = match target.is_part() {
        true => (job.exact, "--exact"),
        false => (job.into_non_empty, "--into-non-empty"),
    };
    let options = RestoreOptions {
        into_non_empty: may_replace,
        skip_leased: job.skip_leased,
    };
    let targets = keyspaces::check_targets(&target.admin, &keyspaces, options, flag).await;
    if job.dry_run {
        if let Err(refusal) = targets {
            env.tell(format!("warning: the restore would be refused: {refusal}"));
        }
        let plan = Plan {
            selection,
            keyspaces,
            start: match target.is_part() || job.into_non_empty {
                true => Start::InUse,
                false => Start::Empty,
            },
            taken_over: None,
            is_same_cluster: *saved_id == own_id,
            may_replace,
        };
        return Box::pin(target.dry_run(&plan)).await;
    }
    let unfinished = target.unfinished().await?;
    let start = target.start(&unfinished).await?;
    if !matches!(start, Start::Interrupted { .. }) {
        targets?;
    }
    let plan = Plan {
        selection,
        keyspaces,
        start,
        taken_over: target.taken_over(&unfinished),
        is_same_cluster: *saved_id == own_id,
        may_replace,
    };
    Box::pin(target.restore(plan)).await
}

/// What a cluster holds when a restore begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// No keys.
    Empty,
    /// Only what the same restore wrote, which began in an empty cluster.
    Interrupted { all_keyspaces: bool },
    /// Anything.
    InUse,
}

struct Plan {
    selection: Option<Selection>,
    keyspaces: Vec<KeyspaceFile>,
    start: Start,
    /// One of the unfinished restores that a whole restore replaces.
    taken_over: Option<u64>,
    is_same_cluster: bool,
    /// Whether the flags let it replace a keyspace that has keys.
    may_replace: bool,
}

impl Plan {
    fn brings_settings(&self) -> bool {
        self.start != Start::InUse && !self.is_same_cluster
    }
}

/// What a plan needs, found without a write.
struct Prepared<'a> {
    request: BeginRestoreRequest,
    rules: Jurisdictions,
    /// Each with the settings that it gets.
    keyspaces: Vec<(&'a KeyspaceFile, Keyspace)>,
    /// The retired names among them.
    retired: Vec<&'a str>,
}

/// A cluster, and what is restored into it.
struct Target<'a> {
    client: Client,
    admin: Admin,
    cluster: Cluster<'a>,
    job: &'a RestoreJob,
    chain: &'a Chain,
    saved: Option<Settings>,
}

impl Target<'_> {
    fn is_part(&self) -> bool {
        self.job.is_part()
    }

    fn tell(&self, line: impl Into<String>) {
        self.cluster.env.tell(line);
    }

    fn selected_keyspaces(&self) -> Result<Vec<KeyspaceFile>, BackupError> {
        let all = &self.chain.latest().manifest.keyspaces;
        let Scope::Keyspace(name) = &self.job.scope else {
            return Ok(if self.is_part() { Vec::new() } else { all.clone() });
        };
        let found = all.iter().find(|keyspace| keyspace.name == *name).cloned();
        found
            .map(|keyspace| vec![keyspace])
            .ok_or_else(|| BackupError::NoKeyspace {
                name: name.clone(),
                saved: Vec::from_iter(all.iter().map(|keyspace| keyspace.name.clone())),
            })
    }

    /// A part of a collection's stored keys would separate entities from their locators.
    fn check_collections(&self, part: &Part) -> Result<(), BackupError> {
        let Part::Prefix(prefix) = part else { return Ok(()) };
        let known = BTreeSet::from_iter(self.client.collection_names());
        let policy = self.saved.as_ref().and_then(|saved| saved.policy.as_ref());
        let saved = policy
            .into_iter()
            .flat_map(|it| it.splitting.collections().iter());
        for name in saved
            .map(|(name, _)| name)
            .chain(known.iter().map(String::as_str))
        {
            let own = format!("{name}/").into_bytes();
            if prefix.len() > own.len() && prefix.starts_with(&own) {
                return Err(BackupError::WithinCollection(name.to_owned()));
            }
            if self.is_part() && own.starts_with(prefix) && !known.contains(name) {
                return Err(BackupError::NoCollection(name.to_owned()));
            }
        }
        Ok(())
    }

    async fn names_to_release<'a>(
        &self,
        keyspaces: &'a [KeyspaceFile],
        is_same_cluster: bool,
    ) -> Result<Vec<&'a str>, BackupError> {
        if keyspaces.is_empty() {
            return Ok(Vec::new());
        }
        let present = self.cluster.settings().await?;
        let reuse = match &self.saved {
            _ if self.job.reuse_name => Reuse::Anybodys,
            Some(saved) if is_same_cluster => Reuse::Saved(&saved.rights),
            _ => Reuse::Nobodys,
        };
        Ok(names::to_release(keyspaces, &present.rights, reuse)?)
    }

    async fn unfinished(&self) -> Result<Vec<UnfinishedRestore>, BackupError> {
        self.cluster.answer(self.cluster.admin.restores().await)
    }

    fn taken_over(&self, unfinished: &[UnfinishedRestore]) -> Option<u64> {
        let is_replaced = |it: &&UnfinishedRestore| {
            self.job.exact || is_provisional(it) || it.backup_id == self.chain.latest().manifest.id
        };
        unfinished.iter().find(is_replaced).map(|it| it.id)
    }

    /// Refuses before any key is closed, so that a forgotten flag does not interrupt a cluster in use.
    async fn start(&self, unfinished: &[UnfinishedRestore]) -> Result<Start, BackupError> {
        let is_same =
            |it: &&UnfinishedRestore| it.was_empty && it.backup_id == self.chain.latest().manifest.id;
        if self.is_part() || self.job.into_non_empty && self.job.exact {
            Ok(Start::InUse)
        } else if let Some(&UnfinishedRestore { all_keyspaces, .. }) = unfinished.iter().find(is_same) {
            Ok(Start::Interrupted { all_keyspaces })
        } else if self.job.into_non_empty {
            Ok(Start::InUse)
        } else if let Some(other) = unfinished.iter().find(|it| !is_provisional(it)) {
            let (id, backup) = (other.id, other.backup_id.clone());
            Err(BackupError::Unfinished { id, backup })
        } else {
            provisional::refuse_keys(&self.client, unfinished).await?;
            Ok(Start::Empty)
        }
    }

    async fn fence_request(&self, plan: &Plan) -> Result<BeginRestoreRequest, BackupError> {
        let ranges = match (&plan.selection, plan.start) {
            (None, _) => Vec::new(),
            (Some(selection), Start::InUse) => {
                backup::written_ranges(self.chain, selection).map_err(RestoreError::from)?
            }
            (Some(_), _) => vec![KeyRun::default()],
        };
        Ok(BeginRestoreRequest {
            backup_id: self.chain.latest().manifest.id.clone(),
            ranges,
            keyspaces: plan.keyspaces.iter().map(|saved| saved.name.clone()).collect(),
            all_keyspaces: match plan.start {
                Start::Empty => keyspaces::are_all_empty(&self.admin).await?,
                Start::Interrupted { all_keyspaces } => all_keyspaces,
                Start::InUse => false,
            },
            was_empty: plan.start != Start::InUse,
            is_exact: self.job.exact,
        })
    }

    async fn prepare<'a>(&self, plan: &'a Plan) -> Result<Prepared<'a>, BackupError> {
        let request = self.fence_request(plan).await?;
        let rules = self.jurisdictions(plan, &request.ranges).await?;
        let mut keyspaces = Vec::new();
        for file in &plan.keyspaces {
            let (was, is) = keyspaces::settings_of(&self.admin, self.chain.latest(), file).await?;
            keyspaces.push((file, rules.keyspace(was, is)?));
        }
        let retired = Box::pin(self.names_to_release(&plan.keyspaces, plan.is_same_cluster)).await?;
        Ok(Prepared {
            request,
            rules,
            keyspaces,
            retired,
        })
    }

    async fn dry_run(&self, plan: &Plan) -> Result<RestoreOutcome, BackupError> {
        match Box::pin(self.prepare(plan)).await {
            Ok(_) => {}
            Err(refusal @ (BackupError::Jurisdiction { .. } | BackupError::NoRules)) => {
                return Err(refusal);
            }
            // Counting needs neither the restore's rights nor the placement group.
            Err(refusal) => self.tell(format!(
                "warning: the restore would be refused, and its regions were not checked: {refusal}"
            )),
        }
        Box::pin(self.count(plan.selection.as_ref(), &plan.keyspaces)).await
    }

    async fn restore(&self, plan: Plan) -> Result<RestoreOutcome, BackupError> {
        let (cluster, saved) = (&self.cluster, self.saved.as_ref());
        let Prepared {
            request,
            rules,
            keyspaces,
            retired,
        } = Box::pin(self.prepare(&plan)).await?;
        if !self.is_part() {
            cluster.warn_of_gaps(saved).await?;
        }
        if let Some(selection) = plan.selection.as_ref().filter(|it| it.newer == NewerKeys::Refuse) {
            Box::pin(self.check_newer_keys(selection)).await?;
        }
        let mut uncreated = Vec::new();
        if !plan.brings_settings() {
            rules.bring(cluster).await?;
            if !self.is_part() {
                uncreated = cluster
                    .prepare_own(saved, plan.is_same_cluster, plan.taken_over)
                    .await?;
            }
        }
        let fence = cluster.answer(Fence::begin(&cluster.admin, &self.client, request).await)?;
        self.tell("restoring; other clients are now refused where the restore writes");
        let outcome = Box::pin(async {
            let keys = self.restore_keys(&fence, &plan, &rules).await?;
            let options = RestoreOptions {
                into_non_empty: plan.may_replace || matches!(plan.start, Start::Interrupted { .. }),
                skip_leased: self.job.skip_leased,
            };
            // Only while the restore is recorded, which keeps the names for it and retires them again if it fails.
            for name in retired {
                names::release_keyspace_name(cluster.env, name).await?;
            }
            let keeps_users = plan.is_same_cluster && self.job.exact;
            let files = keyspaces::restore_all(
                &self.admin,
                self.chain,
                keyspaces,
                saved,
                keeps_users,
                options,
                cluster.env.progress,
            );
            Ok(RestoreOutcome::Done {
                keys,
                keyspaces: Box::pin(files).await?,
                has_settings: saved.is_some(),
            })
        })
        .await;
        match outcome {
            Ok(_) => cluster.answer(fence.finish().await)?,
            Err(_) => fence.fail(self.cluster.env.progress).await,
        }
        match outcome {
            Ok(_) if !uncreated.is_empty() => Err(BackupError::PlainEntities(uncreated)),
            Ok(RestoreOutcome::Done {
                keys: Some(RestoredKeys::Whole(restored)),
                ..
            }) if restored.failed_repairs > 0 => Err(BackupError::FailedRepairs(restored.failed_repairs)),
            outcome => outcome,
        }
    }

    /// Spares a forgotten flag the change of rules and the fence. What an unfinished restore has closed can
    /// be read only after taking that over, when the restore checks again.
    async fn check_newer_keys(&self, selection: &Selection) -> Result<(), BackupError> {
        let unfinished = self.unfinished().await?;
        if !unfinished
            .iter()
            .any(|it| backup::closes_part(it, &selection.part))
        {
            backup::check_newer_keys(&self.client, self.chain, selection).await?;
        }
        Ok(())
    }

    async fn jurisdictions(&self, plan: &Plan, written: &[KeyRun]) -> Result<Jurisdictions, BackupError> {
        let policy = self.saved.as_ref().and_then(|saved| saved.policy.as_ref());
        if self.saved.is_some() && policy.is_none() && !plan.is_same_cluster && !self.job.widen {
            return Err(BackupError::NoRules);
        }
        let mut rules = Jurisdictions::read(&self.cluster, policy, self.job.widen).await?;
        match plan.selection.as_ref().map(|selection| &selection.part) {
            Some(Part::Prefix(prefix)) => rules.add_keys(prefix, written)?,
            // No rule can apply to less than a collection.
            Some(Part::Entity(name)) => {
                let collection = name.split_inclusive('/').next().unwrap_or_default();
                rules.add_keys(collection.as_bytes(), written)?;
            }
            _ => {}
        }
        Ok(rules)
    }

    async fn restore_keys(
        &self,
        fence: &Fence,
        plan: &Plan,
        rules: &Jurisdictions,
    ) -> Result<Option<RestoredKeys>, BackupError> {
        let Some(selection) = &plan.selection else {
            return Ok(None);
        };
        let options = RestoreOptions {
            into_non_empty: plan.start == Start::InUse,
            skip_leased: self.job.skip_leased,
        };
        if !self.is_part() {
            if !(selection.is_exact() && options.into_non_empty) {
                let prepare = Box::pin(async {
                    match plan.brings_settings() {
                        true => {
                            self.cluster
                                .prepare_new(
                                    self.chain,
                                    self.saved.as_ref(),
                                    rules,
                                    self.job.read_lease_notice,
                                )
                                .await
                        }
                        false => Ok(()),
                    }
                });
                let restored =
                    backup::restore_with(fence, self.chain, options, self.cluster.env.progress, prepare)
                        .await?;
                return Ok(Some(RestoredKeys::Whole(restored)));
            }
            self.warn_of_newer_keyspaces(&plan.keyspaces).await?;
        }
        let differences =
            backup::restore_part(fence, self.chain, selection, self.cluster.env.progress).await?;
        self.warn_if_absent(&differences);
        Ok(Some(RestoredKeys::Compared(differences)))
    }

    fn warn_if_absent(&self, found: &Differences) {
        if self.is_part() && found.added + found.changed + found.unchanged + found.skipped == 0 {
            self.tell("warning: the backup has no key of this part");
        }
    }

    async fn warn_of_newer_keyspaces(&self, saved: &[KeyspaceFile]) -> Result<(), BackupError> {
        let present = self.admin.list().await.map_err(KeyspaceError::from)?;
        let mut newer = Vec::from_iter(present.into_iter().map(|keyspace| keyspace.settings.name));
        newer.retain(|name| saved.iter().all(|keyspace| keyspace.name != *name));
        if !newer.is_empty() {
            self.tell(format!(
                "warning: keyspaces that the backup lacks stay: {}",
                listed(&newer)
            ));
        }
        Ok(())
    }

    async fn count(
        &self,
        selection: Option<&Selection>,
        keyspaces: &[KeyspaceFile],
    ) -> Result<RestoreOutcome, BackupError> {
        let mut keys = None;
        if let Some(selection) = selection {
            let differences = backup::compare_part(&self.client, self.chain, selection).await?;
            self.warn_if_absent(&differences);
            let present =
                differences.changed + differences.unchanged + differences.deleted + differences.others;
            if !self.is_part() && !self.job.into_non_empty && present > 0 {
                self.tell("warning: the cluster has keys, so the restore needs --into-non-empty");
            }
            if differences.others > 0 {
                match backup::check_newer_keys(&self.client, self.chain, selection).await {
                    Err(RestoreError::NewerKeys { .. }) => self.tell(
                        "warning: the part has keys that the backup lacks, so the restore needs --exact \
                         or --keep-newer",
                    ),
                    checked => checked?,
                }
            }
            if let leased @ 1.. = differences.leased {
                self.tell(format!(
                    "warning: keys that had a lease, such as locks, would expire {} s after they are restored: {leased}",
                    backup::RESTORED_LEASE_TTL.as_secs()
                ));
            }
            keys = Some(differences);
        }
        let mut compared = Vec::new();
        for keyspace in keyspaces {
            let comparing = keyspaces::compare(&self.admin, self.chain, keyspace, self.job.skip_leased);
            compared.push((keyspace.name.clone(), comparing.await?));
        }
        Ok(RestoreOutcome::DryRun {
            keys,
            keyspaces: compared,
        })
    }
}
