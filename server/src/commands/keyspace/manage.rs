//! Creating, updating and dropping.

use std::io::{self, IsTerminal, Write};

use client::StaleAnswers;
use godwit_etcd::admin::{Admin, KeyspaceInfo};
use godwit_etcd::copy::summarize;
use godwit_jobs::{KeyspaceError, release_keyspace_name};
use placement::{Keyspace, KeyspaceChange, Region, Survival};
use serde_json::{Value, json};

use super::flags::{KeyspaceArgs, KeyspaceImportArgs, KeyspaceSettings, KeyspaceVerb};
use super::{import, list};
use crate::calls::job_env::env_of;
use crate::calls::slips;
use crate::cli::ConnectArgs;
use crate::{Exit, VerbError};

/// A result for scripts, and for people.
pub(super) type Output = (Value, String);

/// Runs a subcommand of `godwit keyspace` and prints its result.
pub async fn keyspace(
    hosts: &ConnectArgs,
    args: KeyspaceArgs,
    out: &mut dyn Write,
) -> Result<Exit, VerbError> {
    let reads = match &args.verb {
        KeyspaceVerb::Create { settings, .. } | KeyspaceVerb::Update { settings, .. } => settings.reads,
        KeyspaceVerb::Import(import) => import.settings.reads,
        _ => None,
    };
    let goal = match &args.verb {
        KeyspaceVerb::Create { name, settings, .. }
        | KeyspaceVerb::Update { name, settings, .. }
        | KeyspaceVerb::Import(KeyspaceImportArgs { name, settings, .. }) => {
            settings.survive.map(|goal| (name.clone(), goal))
        }
        _ => None,
    };
    let admin = connect(hosts).await?;
    warn_of_slips(hosts, &args.verb).await;
    if let KeyspaceVerb::Create {
        name,
        reuse_name: true,
        ..
    }
    | KeyspaceVerb::Import(KeyspaceImportArgs {
        name,
        reuse_name: true,
        ..
    }) = &args.verb
    {
        release_keyspace_name(&env_of(hosts), name).await?;
    }
    let created = match &args.verb {
        KeyspaceVerb::Create { name, .. } => Some(name.clone()),
        _ => None,
    };
    let confined = match &args.verb {
        KeyspaceVerb::Create { name, settings, .. } if !settings.regions.is_empty() => Some(name.clone()),
        KeyspaceVerb::Update {
            name,
            settings,
            reset_rules,
            ..
        } if *reset_rules || !settings.regions.is_empty() => Some(name.clone()),
        _ => None,
    };
    let (mut document, text) = tokio::select! {
        output = Box::pin(run(hosts, &admin, args.verb)) => output?,
        never = Box::pin(super::start::report_wait(hosts, created.as_deref())) => never,
    };
    if let Some(name) = confined {
        crate::calls::confine::wait(hosts, client::Confined::Keyspace(name.clone())).await?;
        document = list::document(&find(&admin, &name).await?);
    }
    if reads.is_some_and(|rule| rule != crate::cli::ReadsArg::Index) {
        crate::output::notice(crate::commands::admin::read_rules::ASSUMPTION);
    }
    match args.json {
        true => writeln!(out, "{document}")?,
        false => writeln!(out, "{}", text.trim_end())?,
    }
    if let Some((name, goal)) = goal {
        let regions = find(&admin, &name).await?.settings.regions;
        crate::commands::admin::rules::check_goal(hosts, goal, &regions).await?;
    }
    Ok(Exit::Ok)
}

async fn warn_of_slips(hosts: &ConnectArgs, verb: &KeyspaceVerb) {
    let settings = match verb {
        KeyspaceVerb::Create { settings, .. } | KeyspaceVerb::Update { settings, .. } => settings,
        KeyspaceVerb::Import(import) => &import.settings,
        _ => return,
    };
    if let Ok(admin) = crate::calls::connect::operator_of(&hosts.connect) {
        slips::warn_of_unknown_regions(&admin, &settings.regions, settings.home.as_deref()).await;
    }
}

/// Its listings refuse [stale](crate::calls::stale) answers.
pub(crate) async fn connect(hosts: &ConnectArgs) -> Result<Admin, KeyspaceError> {
    let connected = Admin::connect_with(
        &hosts.connect,
        crate::commands::security::client_config(&hosts.connect).connector,
    )
    .await;
    let connected = connected.map(|admin| admin.with_stale_answers(StaleAnswers::Refuse));
    connected.map_err(|status| {
        match status
            .metadata()
            .contains_key(client::AdminClient::DENIED_METADATA)
            || client::tls::Rejection::find(&status).is_some()
        {
            true => status.into(),
            false => KeyspaceError::Unreachable {
                addresses: hosts.connect.join(", "),
                status,
            },
        }
    })
}

async fn run(hosts: &ConnectArgs, admin: &Admin, verb: KeyspaceVerb) -> Result<Output, VerbError> {
    match verb {
        KeyspaceVerb::Create {
            name,
            settings,
            widen,
            ..
        } => {
            let change = KeyspaceChange::Create(settings.over(Keyspace::named(&name)));
            let changed = match widen {
                true => admin.widen(&change).await,
                false => admin.change(&change).await,
            };
            changed.map_err(KeyspaceError::from)?;
            let created = admin.started(&name).await.map_err(KeyspaceError::from)?;
            Ok((
                list::document(&created),
                format!("created keyspace {name} as shard {}", created.shard.0),
            ))
        }
        KeyspaceVerb::List => {
            Ok(list::list(hosts, &admin.clone().with_stale_answers(StaleAnswers::Accept)).await?)
        }
        KeyspaceVerb::Update {
            name,
            settings,
            reset_rules,
            widen,
        } => {
            let KeyspaceInfo {
                shard,
                settings: mut before,
                ..
            } = find(admin, &name).await?;
            if reset_rules {
                (before.survive, before.regions, before.home, before.reads) = Default::default();
            }
            let change = KeyspaceChange::Update {
                shard,
                keyspace: settings.over(before),
                replaces: None,
            };
            let changed = match widen {
                true => admin.widen(&change).await,
                false => admin.change(&change).await,
            };
            changed.map_err(KeyspaceError::from)?;
            Ok((
                list::document(&find(admin, &name).await?),
                format!("updated keyspace {name}"),
            ))
        }
        KeyspaceVerb::Drop { name, yes } => {
            let doomed = find(admin, &name).await?;
            if !yes {
                confirm_drop(admin, &doomed).await?;
            }
            let dropped = admin.change(&KeyspaceChange::Drop(doomed.shard)).await;
            dropped.map_err(KeyspaceError::from)?;
            Ok((
                json!({ "name": name, "shard_id": doomed.shard.0 }),
                format!("dropped keyspace {name}"),
            ))
        }
        KeyspaceVerb::Import(args) => Ok(import::import(admin, args).await?),
    }
}

async fn find(admin: &Admin, name: &str) -> Result<KeyspaceInfo, VerbError> {
    let found = admin.find(name).await.map_err(KeyspaceError::from)?;
    found.ok_or_else(|| VerbError::NoKeyspace(name.to_owned()))
}

async fn confirm_drop(admin: &Admin, doomed: &KeyspaceInfo) -> Result<(), VerbError> {
    let name = doomed.settings.name.clone();
    let contents = match summarize(&admin.open(doomed.shard))
        .await
        .map(|summary| summary.keys)
    {
        Ok(0) => return Ok(()),
        Ok(1) => "has 1 key".to_owned(),
        Ok(keys) => format!("has {keys} keys"),
        Err(_) => "does not answer and may have keys".to_owned(),
    };
    let mut typed = String::new();
    if io::stdin().is_terminal() {
        eprint!("Keyspace {name} {contents}. Type its name to delete it permanently: ");
        io::stdin().read_line(&mut typed).map_err(KeyspaceError::from)?;
    }
    (typed.trim() == name)
        .then_some(())
        .ok_or(VerbError::NotDropped { name, contents })
}

impl KeyspaceSettings {
    /// `base`, with what the flags set.
    pub(super) fn over(&self, base: Keyspace) -> Keyspace {
        let survive = self.survive.map(Survival::from);
        Keyspace {
            name: base.name,
            quota_bytes: self.quota_bytes.unwrap_or(base.quota_bytes),
            retention_ms: self.retention_ms.or(base.retention_ms).filter(|ms| *ms > 0),
            request_bytes_max: self.max_request_bytes.or(base.request_bytes_max),
            txn_ops_max: self.max_txn_ops.or(base.txn_ops_max),
            survive: survive.or(base.survive),
            reads: self.reads.map(Into::into).or(base.reads),
            regions: match self.regions.is_empty() {
                true => base.regions,
                false => self.regions.iter().cloned().map(Region).collect(),
            },
            home: self.home.clone().map(Region).or(base.home),
        }
    }
}
