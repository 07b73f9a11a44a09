//! Users, roles, rules, limits and models in backups, and the warnings where they do not come back.

use std::collections::BTreeSet;
use std::path::Path;

use client::proto::SecurityMode;
use client::{AdminClient, AdminError};
use godwit_backup::{self as backup, Backup, Chain};
use placement::auth::{Mode, Realm};
use placement::{ReadRule, Region, SavedPolicy, Settings};

use super::error::{BackupError, listed};
use super::jurisdictions::Jurisdictions;
use crate::cli::{BackupRestoreArgs, ConnectArgs};
use crate::output::to_stderr;
use crate::verbs::connect::{failed, operator_for_upload};
use crate::verbs::{VerbError, read_rules};

/// The command that shows whether a change took effect.
const CHECK: &str = "godwit admin history";

/// The cluster that is backed up, or restored into.
pub(super) struct Cluster<'a> {
    pub(super) connect: &'a ConnectArgs,
    pub(super) admin: AdminClient,
}

pub(super) fn save(settings: Option<&Settings>, directory: &Path) -> Result<(), VerbError> {
    warn_of_gaps(settings);
    let Some(settings) = settings else { return Ok(()) };
    backup::write_settings(directory, &encode(settings)?).map_err(VerbError::in_file(directory))
}

/// Fails if a backup with these settings would lack the rules or the passwords.
pub(super) fn refuse_gaps(settings: &Settings) -> Result<(), BackupError> {
    match settings {
        Settings { policy: None, .. } => Err(BackupError::SettingsGap(
            "the rules, limits and models cannot be read from any replica of the placement group",
        )),
        Settings { rights, .. } if rights.lacks_passwords => Err(BackupError::SettingsGap(
            "the passwords can be read only over TLS, with the role backup",
        )),
        _ => Ok(()),
    }
}

/// The newest settings of a chain. If they lack the rules, those come from the newest backup that has them.
pub(super) fn read_latest(chain: &Chain) -> Result<Option<Settings>, VerbError> {
    let mut backups = chain.backups().iter().rev();
    let mut latest: Option<Settings> = None;
    while latest.as_ref().is_none_or(|latest| latest.policy.is_none())
        && let Some(backup) = backups.next()
    {
        match (&mut latest, read(backup)?) {
            (Some(latest), Some(earlier)) => latest.policy = earlier.policy,
            (None, settings) => latest = settings,
            (Some(_), None) => {}
        }
    }
    Ok(latest)
}

/// The regions of the rule for all keys in the backup that a keyspace's file lies in; none if it lies in no backup.
pub(in crate::verbs) fn inherited_regions(file: &Path) -> std::io::Result<BTreeSet<Region>> {
    let backup = file.parent().and_then(|folder| Backup::open(folder).ok());
    let Some(encoded) = backup.map(|backup| backup.settings()).transpose()?.flatten() else {
        return Ok(BTreeSet::new());
    };
    let settings: Settings = serde_json::from_slice(&encoded)?;
    let regions = settings
        .policy
        .as_ref()
        .and_then(|policy| policy.intent.rule_at(&[]).regions);
    Ok(regions.cloned().unwrap_or_default())
}

fn read(backup: &Backup) -> Result<Option<Settings>, VerbError> {
    let settings = backup.settings().map_err(VerbError::in_file(&backup.folder))?;
    Ok(settings.as_deref().map(decode).transpose()?)
}

impl Cluster<'_> {
    pub(super) async fn settings(&self) -> Result<Settings, VerbError> {
        Ok(decode(
            &self.answer(self.admin.export_settings().await)?.settings,
        )?)
    }

    pub(super) async fn id(&self) -> Result<String, VerbError> {
        Ok(self.answer(self.admin.status().await)?.cluster_id)
    }

    pub(super) async fn policy(&self) -> Result<SavedPolicy, VerbError> {
        let policy = self.settings().await?.policy;
        Ok(policy.ok_or(BackupError::NoPlacement)?)
    }

    /// The region of each host that can hold replicas, now or when it is back.
    pub(super) async fn host_regions(&self) -> Result<Vec<Region>, VerbError> {
        let hosts = self.answer(self.admin.hosts().await)?.hosts.into_iter();
        Ok(hosts
            .filter(|host| host.state != "dead")
            .map(|host| Region(host.region))
            .collect())
    }

    /// Refuses a cluster in which the restored rights would not be enforced, and warns of any weaker mode.
    pub(super) async fn check_mode(
        &self,
        saved: &Settings,
        args: &BackupRestoreArgs,
    ) -> Result<(), VerbError> {
        let was = saved.rights.mode;
        if was == Mode::Off {
            return Ok(());
        }
        let is = match self.answer(self.admin.who_am_i().await)?.mode() {
            SecurityMode::Unspecified | SecurityMode::Off => Mode::Off,
            SecurityMode::Prefer => Mode::Prefer,
            SecurityMode::Observe => Mode::Observe,
            SecurityMode::Require => Mode::Require,
        };
        if is < was {
            if was == Mode::Require && !args.allow_insecure {
                return Err(BackupError::Insecure.into());
            }
            warn(&format!(
                "the security mode was {} and stays {}, which protects the data and the password hashes less; \
                 see `godwit security mode`",
                was.name(),
                is.name()
            ));
        }
        Ok(())
    }

    pub(super) async fn warn_of_gaps(&self, saved: Option<&Settings>) -> Result<(), VerbError> {
        warn_of_gaps(saved);
        match saved {
            Some(saved) => self.warn_of_kept_users(saved).await,
            None => Ok(()),
        }
    }

    /// Adds what the data needs to a cluster that keeps its own settings. `taken_over` is an unfinished restore
    /// that may have closed the prefixes of collections. Returns the collections that could not be created.
    pub(super) async fn prepare_own(
        &self,
        saved: Option<&Settings>,
        is_same_cluster: bool,
        taken_over: Option<u64>,
    ) -> Result<Vec<String>, VerbError> {
        let mut uncreated = Vec::new();
        if let Some(policy) = saved.and_then(|saved| saved.policy.as_ref()) {
            uncreated = self.create_collections(policy, taken_over).await?;
            self.warn_of_other_slots(policy).await?;
        }
        if is_same_cluster {
            to_stderr(
                "the backup is of this cluster, which keeps its newer users, rules, limits and boundaries",
            );
            return Ok(uncreated);
        }
        to_stderr(
            "with --into-non-empty, the cluster keeps its own users, rules, limits and boundaries; \
             restore into an empty cluster without the flag to get the saved ones",
        );
        // A keyspace's users come back, and their revoked certificates must not.
        if let Some(mut revocations) = saved.filter(|saved| !saved.rights.revoked.is_empty()).cloned() {
            (revocations.rights.cluster, revocations.policy) = (Realm::default(), None);
            self.restore(revocations).await?;
        }
        Ok(uncreated)
    }

    /// Restores everything that must precede the data in a new cluster, except for the users of keyspaces.
    pub(super) async fn prepare_new(
        &self,
        chain: &Chain,
        saved: Option<&Settings>,
        jurisdictions: &Jurisdictions,
    ) -> Result<(), VerbError> {
        // First, because the saved rules and limits may forbid these splits.
        self.answer(backup::restore_boundaries(&self.admin, chain, &|line| to_stderr(&line)).await)?;
        let Some(saved) = saved else { return Ok(()) };
        // Before the saved limits, which may pause the moves.
        jurisdictions.bring(self).await?;
        let mut rest = saved.clone();
        if let Some(policy) = &mut rest.policy {
            policy.intent = jurisdictions.rest(&self.policy().await?.intent);
        }
        self.restore(rest).await?;
        to_stderr("restored users and roles");
        if let Some(policy) = &saved.policy {
            to_stderr("restored rules, limits and models");
            let mut rules = policy.intent.reads().iter();
            if rules.any(|(_, rule)| *rule != ReadRule::Index) {
                to_stderr(read_rules::ASSUMPTION);
            }
            warn_of_differences(policy, &self.policy().await?);
            for unmet in self.answer(self.admin.rules().await)?.unmet {
                warn(&format!("a rule is not met: {}", unmet.detail));
            }
        }
        Ok(())
    }

    /// A cluster that keeps its own rules still needs the collections, or their entities would be plain keys.
    /// Returns those that were refused, each with the reason.
    async fn create_collections(
        &self,
        saved: &SavedPolicy,
        taken_over: Option<u64>,
    ) -> Result<Vec<String>, VerbError> {
        let mut uncreated = Vec::new();
        for (name, _) in saved.splitting.collections().iter() {
            let known = self.answer(self.admin.collections().await)?.collections;
            if known.iter().all(|collection| collection.name != name) {
                let refused = match taken_over {
                    Some(id) => self.answer(self.admin.restore_collection(name, id).await)?,
                    None => self.answer(self.admin.create_collection(name).await)?.refused,
                };
                if !refused.is_empty() {
                    uncreated.push(format!("{name:?} ({refused})"));
                }
            }
        }
        Ok(uncreated)
    }

    /// Stored keys name their slot by its number, which may stand for another region here.
    async fn warn_of_other_slots(&self, saved: &SavedPolicy) -> Result<(), VerbError> {
        for (name, slots) in saved.splitting.collections().iter() {
            let known = self.answer(self.admin.collections().await)?.collections;
            let own = known.into_iter().filter(|collection| collection.name == name);
            let is = Vec::from_iter(own.flat_map(|it| it.slots).map(|slot| slot.region));
            let was = Vec::from_iter(slots.iter().map(|slot| slot.region.0.clone()));
            if !is.starts_with(&was) {
                warn(&format!(
                    "the regions of {name:?} were {was:?} and are {is:?}, so its entities change regions, even if pinned"
                ));
            }
        }
        Ok(())
    }

    /// While a keyspace's Auth is off, any of its clients can add users.
    async fn warn_of_kept_users(&self, saved: &Settings) -> Result<(), VerbError> {
        let realms = self.settings().await?.rights.keyspaces;
        for (name, own) in realms {
            let saved = saved.rights.keyspace(&name);
            let kept = Vec::from_iter(
                own.users
                    .into_keys()
                    .filter(|user| !saved.users.contains_key(user)),
            );
            if saved.is_enabled && !own.is_enabled && !kept.is_empty() {
                warn(&format!(
                    "keyspace {name} keeps users that the backup lacks; check their roles: {}",
                    listed(&kept)
                ));
            }
        }
        Ok(())
    }

    async fn restore(&self, mut settings: Settings) -> Result<(), VerbError> {
        settings.rights.keyspaces.clear();
        let encoded = encode(&settings)?;
        let admin = operator_for_upload(self.connect, encoded.len()).await?;
        self.answer(admin.restore_settings(encoded.into()).await)
    }

    pub(super) fn answer<T>(&self, reply: Result<T, AdminError>) -> Result<T, VerbError> {
        reply.map_err(failed(self.connect, CHECK))
    }
}

fn warn_of_gaps(settings: Option<&Settings>) {
    let Some(Settings { rights, policy }) = settings else {
        return warn(
            "a backup from before cluster version 6 holds no users, roles, rules, limits or models, and does not say \
             whether its data was protected. A keyspace that is created from it has Auth off",
        );
    };
    if policy.is_none() {
        warn("the backup holds no rules, limits or models: no replica of the placement group could be read");
    }
    if rights.lacks_passwords {
        warn("the backup holds no passwords: they need a TLS connection and the role backup");
    }
}

fn warn_of_differences(saved: &SavedPolicy, now: &SavedPolicy) {
    let (was, is) = (saved.rules.replication_factor, now.rules.replication_factor);
    if is < was {
        warn(&format!(
            "the replication factor was {was} and stays {is}, because there are too few hosts"
        ));
    }
    for (name, was) in &saved.shard_limits {
        let is_lifted = |is: u64| {
            (*was, is)
                == (
                    storage::shard::LEASES_FORMER_DEFAULT,
                    storage::shard::LEASES_UNLIMITED,
                )
        };
        if let Some(is) = now
            .shard_limits
            .get(name)
            .filter(|is| *is != was && !is_lifted(**is))
        {
            warn(&format!(
                "limits.{name} was {was} and stays {is}; change it with `godwit admin limits --set {name}={was}`"
            ));
        }
    }
    if let Some(model) = saved
        .active_model
        .as_ref()
        .filter(|_| saved.active_model != now.active_model)
    {
        warn(&format!(
            "model {model} is not active, because it was trained for another profiler.window_ms"
        ));
    }
    for origin in &now.limits.paused {
        warn(&format!(
            "{0} migrations are paused, as they were; see `godwit admin resume {0}`",
            origin.as_str()
        ));
    }
}

fn warn(text: &str) {
    to_stderr(&format!("warning: {text}"));
}

fn encode(settings: &Settings) -> Result<Vec<u8>, BackupError> {
    Ok(serde_json::to_vec(settings)?)
}

fn decode(settings: &[u8]) -> Result<Settings, BackupError> {
    Ok(serde_json::from_slice(settings)?)
}
