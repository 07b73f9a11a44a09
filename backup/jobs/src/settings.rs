//! Users, roles, rules, limits and models in backups, and the warnings where they do not come back.

use std::collections::BTreeSet;
use std::path::Path;

use client::proto::SecurityMode;
use client::{AdminClient, AdminError};
use godwit_backup::{self as backup, Backup, Chain, Progress};
use placement::auth::{Mode, Realm};
use placement::{ReadRule, Region, SavedPolicy, Settings};

use crate::RestoreJob;
use crate::error::listed;
use crate::restore::Jurisdictions;
use crate::{BackupError, Env};

/// The cluster that is backed up, or restored into.
pub(crate) struct Cluster<'a> {
    pub(crate) env: &'a Env,
    pub(crate) admin: AdminClient,
}

pub(crate) fn save(
    settings: Option<&Settings>,
    directory: &Path,
    tell: Progress<'_>,
) -> Result<(), BackupError> {
    warn_of_gaps(settings, tell);
    let Some(settings) = settings else { return Ok(()) };
    backup::write_settings(directory, &encode(settings)?).map_err(BackupError::in_file(directory))
}

/// Fails if a backup with these settings would lack the rules or the passwords.
pub(crate) fn refuse_gaps(settings: &Settings) -> Result<(), BackupError> {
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
pub(crate) fn read_latest(chain: &Chain) -> Result<Option<Settings>, BackupError> {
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
pub(crate) fn inherited_regions(file: &Path) -> std::io::Result<BTreeSet<Region>> {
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

fn read(backup: &Backup) -> Result<Option<Settings>, BackupError> {
    let settings = backup.settings().map_err(BackupError::in_file(&backup.folder))?;
    settings.as_deref().map(decode).transpose()
}

impl Cluster<'_> {
    pub(crate) async fn settings(&self) -> Result<Settings, BackupError> {
        decode(&self.answer(self.admin.export_settings().await)?.settings)
    }

    pub(crate) async fn id(&self) -> Result<String, BackupError> {
        Ok(self.answer(self.admin.status().await)?.cluster_id)
    }

    pub(crate) async fn policy(&self) -> Result<SavedPolicy, BackupError> {
        let policy = self.settings().await?.policy;
        policy.ok_or(BackupError::NoPlacement)
    }

    /// The region of each host that can hold replicas, now or when it is back.
    pub(crate) async fn host_regions(&self) -> Result<Vec<Region>, BackupError> {
        let hosts = self.answer(self.admin.hosts().await)?.hosts.into_iter();
        Ok(hosts
            .filter(|host| host.state != "dead")
            .map(|host| Region(host.region))
            .collect())
    }

    /// Refuses a cluster in which the restored rights would not be enforced, and warns of any weaker mode.
    pub(crate) async fn check_mode(&self, saved: &Settings, job: &RestoreJob) -> Result<(), BackupError> {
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
            if was == Mode::Require && !job.allow_insecure {
                return Err(BackupError::Insecure);
            }
            warn(
                self.env.progress,
                &format!(
                    "the security mode was {} and stays {}, which protects the data and the \
                     password hashes less; see `godwit security mode`",
                    was.name(),
                    is.name()
                ),
            );
        }
        Ok(())
    }

    pub(crate) async fn warn_of_gaps(&self, saved: Option<&Settings>) -> Result<(), BackupError> {
        warn_of_gaps(saved, self.env.progress);
        match saved {
            Some(saved) => self.warn_of_kept_users(saved).await,
            None => Ok(()),
        }
    }

    /// Adds what the data needs to a cluster that keeps its own settings. `taken_over` is an unfinished restore
    /// that may have closed the prefixes of collections. Returns the collections that could not be created.
    pub(crate) async fn prepare_own(
        &self,
        saved: Option<&Settings>,
        is_same_cluster: bool,
        taken_over: Option<u64>,
    ) -> Result<Vec<String>, BackupError> {
        let mut uncreated = Vec::new();
        if let Some(policy) = saved.and_then(|saved| saved.policy.as_ref()) {
            uncreated = self.create_collections(policy, taken_over).await?;
            self.warn_of_other_slots(policy).await?;
        }
        if is_same_cluster {
            self.env.tell(
                "the backup is of this cluster, which keeps its newer users, rules, limits and boundaries",
            );
            return Ok(uncreated);
        }
        self.env.tell(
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
    pub(crate) async fn prepare_new(
        &self,
        chain: &Chain,
        saved: Option<&Settings>,
        jurisdictions: &Jurisdictions,
        read_lease_notice: &str,
    ) -> Result<(), BackupError> {
        // First, because the saved rules and limits may forbid these splits.
        self.answer(backup::restore_boundaries(&self.admin, chain, self.env.progress).await)?;
        let Some(saved) = saved else { return Ok(()) };
        // Before the saved limits, which may pause the moves.
        jurisdictions.bring(self).await?;
        let mut rest = saved.clone();
        if let Some(policy) = &mut rest.policy {
            policy.intent = jurisdictions.rest(&self.policy().await?.intent);
        }
        self.restore(rest).await?;
        self.env.tell("restored users and roles");
        if let Some(policy) = &saved.policy {
            self.env.tell("restored rules, limits and models");
            let mut rules = policy.intent.reads().iter();
            if rules.any(|(_, rule)| *rule != ReadRule::Index) {
                self.env.tell(read_lease_notice);
            }
            warn_of_differences(policy, &self.policy().await?, self.env.progress);
            for unmet in self.answer(self.admin.rules().await)?.unmet {
                warn(self.env.progress, &format!("a rule is not met: {}", unmet.detail));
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
    ) -> Result<Vec<String>, BackupError> {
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
    async fn warn_of_other_slots(&self, saved: &SavedPolicy) -> Result<(), BackupError> {
        for (name, slots) in saved.splitting.collections().iter() {
            let known = self.answer(self.admin.collections().await)?.collections;
            let own = known.into_iter().filter(|collection| collection.name == name);
            let is = Vec::from_iter(own.flat_map(|it| it.slots).map(|slot| slot.region));
            let was = Vec::from_iter(slots.iter().map(|slot| slot.region.0.clone()));
            if !is.starts_with(&was) {
                warn(
                    self.env.progress,
                    &format!(
                        "the regions of {name:?} were {was:?} and are {is:?}, so its entities \
                         change regions, even if pinned"
                    ),
                );
            }
        }
        Ok(())
    }

    /// While a keyspace's Auth is off, any of its clients can add users.
    async fn warn_of_kept_users(&self, saved: &Settings) -> Result<(), BackupError> {
        let realms = self.settings().await?.rights.keyspaces;
        for (name, own) in realms {
            let saved = saved.rights.keyspace(&name);
            let kept = Vec::from_iter(
                own.users
                    .into_keys()
                    .filter(|user| !saved.users.contains_key(user)),
            );
            if saved.is_enabled && !own.is_enabled && !kept.is_empty() {
                warn(
                    self.env.progress,
                    &format!(
                        "keyspace {name} keeps users that the backup lacks; check their roles: {}",
                        listed(&kept)
                    ),
                );
            }
        }
        Ok(())
    }

    async fn restore(&self, mut settings: Settings) -> Result<(), BackupError> {
        settings.rights.keyspaces.clear();
        let encoded = encode(&settings)?;
        let admin = self.env.cluster.responsive_admin(encoded.len()).await?;
        self.answer(admin.restore_settings(encoded.into()).await)
    }

    pub(crate) fn answer<T>(&self, reply: Result<T, AdminError>) -> Result<T, BackupError> {
        reply.map_err(|error| self.env.cluster.explain(error).into())
    }
}

fn warn_of_gaps(settings: Option<&Settings>, tell: Progress<'_>) {
    let Some(Settings { rights, policy }) = settings else {
        return warn(
            tell,
            "a backup from before cluster version 6 holds no users, roles, rules, limits or models, and does not say \
             whether its data was protected. A keyspace that is created from it has Auth off",
        );
    };
    if policy.is_none() {
        warn(
            tell,
            "the backup holds no rules, limits or models: no replica of the placement group could be read",
        );
    }
    if rights.lacks_passwords {
        warn(
            tell,
            "the backup holds no passwords: they need a TLS connection and the role backup",
        );
    }
}

fn warn_of_differences(saved: &SavedPolicy, now: &SavedPolicy, tell: Progress<'_>) {
    let (was, is) = (saved.rules.replication_factor, now.rules.replication_factor);
    if is < was {
        warn(
            tell,
            &format!("the replication factor was {was} and stays {is}, because there are too few hosts"),
        );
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
            warn(
                tell,
                &format!(
                    "limits.{name} was {was} and stays {is}; change it with \
                     `godwit admin limits --set {name}={was}`"
                ),
            );
        }
    }
    if let Some(model) = saved
        .active_model
        .as_ref()
        .filter(|_| saved.active_model != now.active_model)
    {
        warn(
            tell,
            &format!("model {model} is not active, because it was trained for another profiler.window_ms"),
        );
    }
    for origin in &now.limits.paused {
        warn(
            tell,
            &format!(
                "{0} migrations are paused, as they were; see `godwit admin resume {0}`",
                origin.as_str()
            ),
        );
    }
}

fn warn(tell: Progress<'_>, text: &str) {
    tell(format!("warning: {text}"));
}

fn encode(settings: &Settings) -> Result<Vec<u8>, BackupError> {
    Ok(serde_json::to_vec(settings)?)
}

fn decode(settings: &[u8]) -> Result<Settings, BackupError> {
    Ok(serde_json::from_slice(settings)?)
}
