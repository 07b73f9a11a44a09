//! The regions that restored values are confined to.
//!
//! A value may be only where both the backup's rule and the cluster's own allow it. So a restore narrows the cluster's
//! rules to that intersection, and waits until they hold before it writes. It never widens one. A rule that cannot be
//! brought refuses the restore before any change, unless `--widen` leaves that rule out.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::proto::{KeyRun, SetPrefixRuleRequest};
use client::{Confined, KeyRange};
use godwit_backup::Progress;
use placement::{Intent, Keyspace, PrefixRule, Region, RulesChange, SavedPolicy};

use crate::BackupError;
use crate::settings::Cluster;

type Regions = BTreeSet<Region>;

/// Why the cluster cannot keep values in the regions that their backup names.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Obstacle {
    #[error("this cluster's own rule allows only {}", names(.0))]
    Disjoint(Regions),
    #[error("this cluster's own rule has its home in {0}")]
    Home(Region),
    #[error("{} has {hosts} of the {needed} hosts that a shard needs", names(.regions))]
    Hosts {
        regions: Regions,
        hosts: usize,
        needed: usize,
    },
}

/// The backup's rules, the cluster's, and the changes that reconcile them.
pub(crate) struct Jurisdictions {
    saved: Intent,
    own: Intent,
    /// The prefixes of the collections that the cluster lacks.
    new_collections: Vec<Vec<u8>>,
    /// The region of each host that takes replicas.
    hosts: Vec<Region>,
    replication_factor: usize,
    may_widen: bool,
    progress: Progress<'static>,
    /// Longer prefixes first, so that no step allows a key more than the step before.
    changes: Vec<PrefixRule>,
    /// The prefixes whose rules must hold before the first write.
    awaited: Vec<Vec<u8>>,
}

impl Jurisdictions {
    pub(crate) async fn read(
        cluster: &Cluster<'_>,
        saved: Option<&SavedPolicy>,
        may_widen: bool,
    ) -> Result<Self, BackupError> {
        let own = cluster.policy().await?;
        let collections = saved
            .into_iter()
            .flat_map(|saved| saved.splitting.collections().iter());
        let new =
            collections.filter(|(name, _)| own.splitting.collections().iter().all(|(own, _)| own != *name));
        Ok(Self {
            saved: saved.map(|saved| saved.intent.clone()).unwrap_or_default(),
            new_collections: new.map(|(name, _)| format!("{name}/").into_bytes()).collect(),
            hosts: cluster.host_regions().await?,
            replication_factor: own.rules.replication_factor as usize,
            own: own.intent,
            may_widen,
            progress: cluster.env.progress,
            changes: Vec::new(),
            awaited: Vec::new(),
        })
    }

    /// Plans the rules for the `written` keys, which all begin with `base`.
    pub(crate) fn add_keys(&mut self, base: &[u8], written: &[KeyRun]) -> Result<(), BackupError> {
        let ruled = self.saved.prefixes().iter().chain(self.own.prefixes());
        let mut prefixes = BTreeSet::from_iter(ruled.map(|rule| rule.prefix.clone()));
        prefixes.retain(|prefix| prefix.starts_with(base));
        prefixes.insert(base.to_vec());
        prefixes.retain(|prefix| self.saved.rule_at(prefix).regions.is_some());
        let mut needed = prefixes.clone();
        needed.retain(|prefix| {
            overlaps(prefix, written) || self.new_collections.iter().any(|it| it.starts_with(prefix))
        });
        // A rule comes with its exceptions.
        prefixes.retain(|prefix| needed.iter().any(|outer| prefix.starts_with(outer)));
        prefixes
            .into_iter()
            .rev()
            .try_for_each(|prefix| self.add_prefix(prefix, base))
    }

    fn add_prefix(&mut self, prefix: Vec<u8>, base: &[u8]) -> Result<(), BackupError> {
        let (saved, own) = (self.saved.rule_at(&prefix), self.own.rule_at(&prefix));
        let what = format!("the keys with the prefix \"{}\"", prefix.escape_ascii());
        let (was, is) = (self.saved.rule_for(&prefix), self.own.rule_for(&prefix));
        let own_home = is.and_then(|rule| rule.home.as_ref());
        let Some(regions) = self.narrowed(
            &what,
            saved.regions,
            own.regions,
            own_home,
            self.replication_factor,
        )?
        else {
            return Ok(());
        };
        let has_regions = |rule: &PrefixRule| !rule.regions.is_empty();
        // Regions of its own would keep it from following later changes of the rule that it inherits.
        if prefix != base && !was.is_some_and(has_regions) && !is.is_some_and(has_regions) {
            return Ok(());
        }
        // An inherited rule would end with the one for the shorter prefix.
        if own.regions != Some(&regions) || was.is_some_and(has_regions) && !is.is_some_and(has_regions) {
            let home = was.and_then(|rule| rule.home.clone());
            self.changes.push(PrefixRule {
                prefix: prefix.clone(),
                home: home.filter(|home| own_home.is_none() && regions.contains(home)),
                regions,
            });
        }
        self.awaited.push(prefix);
        Ok(())
    }

    /// The settings to restore a keyspace with, given the saved ones and those that it has in the cluster.
    pub(crate) fn keyspace(&self, saved: Keyspace, own: Option<Keyspace>) -> Result<Keyspace, BackupError> {
        let (saved_all, own_all) = (self.saved.rule_at(&[]), self.own.rule_at(&[]));
        let (was, is) = (saved.rule(saved_all), own.as_ref().map(|own| own.rule(own_all)));
        let allowed = match is {
            Some(rule) => rule.regions,
            // It was an exception from the same rule before.
            None if own_all.regions == saved_all.regions => None,
            None => own_all.regions,
        };
        let (what, home) = (
            format!("keyspace {}", saved.name),
            own.as_ref().and_then(|own| own.home.as_ref()),
        );
        let narrowed = self.narrowed(&what, was.regions, allowed, home, 1)?;
        let all_keys = self.changes.last().filter(|rule| rule.prefix.is_empty());
        let inherited = all_keys.map(|rule| &rule.regions).or(own_all.regions);
        // A first request creates the default keyspace, which is nobody's choice of settings.
        let chosen = own.filter(|own| *own != Keyspace::named(Keyspace::DEFAULT));
        let mut settings = match (chosen, narrowed.is_some()) {
            (Some(own), _) => own,
            (None, true) => saved,
            (None, false) => Keyspace {
                regions: Regions::new(),
                ..saved
            },
        };
        if let Some(regions) =
            narrowed.filter(|regions| !settings.regions.is_empty() || inherited != Some(regions))
        {
            settings.regions = regions;
        }
        let regions = Some(&settings.regions)
            .filter(|regions| !regions.is_empty())
            .or(inherited);
        let is_possible = |home: &Region| regions.is_none_or(|regions| regions.contains(home));
        settings.home = settings.home.clone().filter(is_possible);
        Ok(settings)
    }

    /// The regions that both sides allow; `None` if the backup has no rule, or its rule is left out.
    fn narrowed(
        &self,
        what: &str,
        saved: Option<&Regions>,
        own: Option<&Regions>,
        own_home: Option<&Region>,
        needed: usize,
    ) -> Result<Option<Regions>, BackupError> {
        let Some(saved) = saved else { return Ok(None) };
        let regions = own.map_or_else(|| saved.clone(), |own| own & saved);
        let hosts = self
            .hosts
            .iter()
            .filter(|region| regions.contains(region))
            .count();
        let obstacle = match (own, own_home) {
            (Some(own), _) if regions.is_empty() => Obstacle::Disjoint(own.clone()),
            (_, Some(home)) if !regions.contains(home) => Obstacle::Home(home.clone()),
            // With no host abroad, the rule costs no replica.
            _ if hosts < needed.min(self.hosts.len()) => Obstacle::Hosts {
                regions,
                hosts,
                needed,
            },
            _ => return Ok(Some(regions)),
        };
        let (what, regions) = (what.to_owned(), names(saved));
        if !self.may_widen {
            return Err(BackupError::Jurisdiction {
                what,
                regions,
                obstacle,
            });
        }
        (self.progress)(format!("warning: {what} will not stay in {regions}: {obstacle}"));
        Ok(None)
    }

    /// Sets the planned rules, and returns once they hold.
    pub(crate) async fn bring(&self, cluster: &Cluster<'_>) -> Result<(), BackupError> {
        for rule in &self.changes {
            // The backup's exceptions stay, as do this cluster's own for keys and keyspaces that are not restored.
            let mut others = self.changes.iter().chain(self.own.prefixes());
            let keep_exceptions = rule.prefix.is_empty() || others.any(|it| it.is_exception_to(rule));
            let request = SetPrefixRuleRequest {
                prefix: rule.prefix.clone().into(),
                regions: rule.regions.iter().map(|region| region.0.clone()).collect(),
                home_region: rule.home.clone().map(|home| home.0).unwrap_or_default(),
                keep_exceptions,
                reason: "restored from a backup".to_owned(),
                ..SetPrefixRuleRequest::default()
            };
            let prefix = rule.prefix.escape_ascii().to_string();
            let refused = cluster
                .answer(cluster.admin.set_prefix_rule(request).await)?
                .refused;
            if !refused.is_empty() {
                return Err(BackupError::RuleRefused { prefix, refused });
            }
            cluster.env.tell(format!(
                "the keys with the prefix \"{prefix}\" now stay in {}",
                names(&rule.regions)
            ));
        }
        for prefix in &self.awaited {
            let keys = Confined::Prefix(Bytes::from(prefix.clone()));
            cluster.env.cluster.wait_until_confined(keys).await?;
        }
        Ok(())
    }

    /// The saved rules that are still to be restored after [`Self::bring`]: all but the regions, and the homes that
    /// those exclude.
    pub(crate) fn rest(&self, now: &Intent) -> Intent {
        let changed = |intent: Intent, change| intent.changed(&change, 0).unwrap_or(intent);
        let rules = self.saved.prefixes().iter();
        let removals = rules.clone().map(|rule| RulesChange {
            remove_prefix: Some(rule.prefix.clone()),
            ..RulesChange::default()
        });
        let homes = rules.filter(|rule| {
            rule.home
                .as_ref()
                .is_some_and(|home| now.rule_at(&rule.prefix).allows(home))
        });
        let homes = homes.map(|rule| RulesChange {
            set_prefix: Some(PrefixRule {
                regions: Regions::new(),
                ..rule.clone()
            }),
            ..RulesChange::default()
        });
        removals.chain(homes).fold(self.saved.clone(), changed)
    }
}

fn overlaps(prefix: &[u8], runs: &[KeyRun]) -> bool {
    let KeyRange { start, end } = KeyRange::prefix(prefix.to_vec());
    runs.iter()
        .any(|run| (end.is_empty() || run.start < end) && (run.end.is_empty() || start < run.end))
}

fn names(regions: &Regions) -> String {
    Vec::from_iter(regions.iter().map(|region| region.0.as_str())).join(", ")
}
