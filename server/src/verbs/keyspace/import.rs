//! `godwit keyspace import`.

use std::path::Path;
use std::time::UNIX_EPOCH;

use godwit_etcd::admin::Admin;
use godwit_etcd::copy::{
    Existing, Export, Follower, Loader, Origin, Reach, Saved, Summary, current_revision, snapshot,
    was_written_after,
};
use godwit_etcd::{Endpoint, pb};
use placement::Keyspace;
use serde_json::json;

use super::KeyspaceError;
use super::follow::{Finish, Following, listen_for_finish};
use super::manage::Output;
use super::progress::Progress;
use super::source::{connect_to_etcd, unreadable};
use super::users::Users;
use crate::cli::KeyspaceImportArgs;
use crate::output::to_stderr;

const REVISIONS_SKIPPED: i64 = 1_000_000_000;

/// What a copy holds.
pub(super) struct Copied {
    pub(super) summary: Summary,
    pub(super) leases: usize,
}

pub(super) async fn import(admin: &Admin, args: &KeyspaceImportArgs) -> Result<Output, KeyspaceError> {
    let mut users = Users::for_target(admin, &args.name).await?;
    let (
        Copied {
            summary: Summary { revision, keys },
            leases,
        },
        missed,
    ) = match &args.snapshot {
        Some(path) => (
            Box::pin(from_snapshot(admin, args, path, &mut users)).await?,
            None,
        ),
        None => Box::pin(from_etcd(admin, args, &mut users)).await?,
    };
    if let Some(missed @ 1..) = missed.filter(|_| args.allow_missed_writes) {
        to_stderr(&format!(
            "note: etcd has gone on by {missed} revisions, which the copy lacks"
        ));
    }
    warn_if_full(admin, &args.name).await;
    users.warn_of_kept_users();
    let name = &args.name;
    Ok(users.report((
        json!({ "name": name, "revision": revision, "keys": keys, "leases": leases, "revisions_missed": missed }),
        format!(
            "imported and verified {keys} keys and {leases} leases; keyspace {name} is at revision {revision}"
        ),
    )))
}

async fn warn_if_full(admin: &Admin, name: &str) {
    if let Ok(Some(keyspace)) = admin.find(name).await
        && let Ok(status) = admin.open(keyspace.shard).call(pb::StatusRequest {}).await
        && status.db_size_in_use.cast_unsigned() >= keyspace.settings.quota_bytes
    {
        crate::output::notice(format!(
            "warning: the copy is over its quota; raise it with `godwit keyspace update {name} --quota-bytes SIZE`"
        ));
    }
}

/// Flags win over the settings of an existing target, and those over `fallback`.
async fn begin(
    admin: &Admin,
    args: &KeyspaceImportArgs,
    fallback: Keyspace,
    revision: i64,
) -> Result<Loader, KeyspaceError> {
    let saved_regions = fallback.regions.clone();
    let base = admin
        .find(&args.name)
        .await?
        .map_or(fallback, |target| target.settings);
    let settings = args.settings.over(Keyspace {
        name: args.name.clone(),
        ..base
    });
    let is_within = !settings.regions.is_empty() && settings.regions.is_subset(&saved_regions);
    if !saved_regions.is_empty() && !is_within && !args.widen {
        return Err(KeyspaceError::Unconfined {
            name: args.name.clone(),
            regions: saved_regions.into_iter().map(|region| region.0).collect(),
        });
    }
    let existing = if args.replace {
        Existing::Replace
    } else {
        Existing::Refuse
    };
    let reach = if args.widen {
        Reach::Widened
    } else {
        Reach::Inherited
    };
    Loader::begin(admin, settings, revision, existing, reach)
        .await
        .map_err(KeyspaceError::suggesting("--replace"))
}

/// Also returns how many of etcd's revisions the copy lacks, if it still answers. Without
/// `--allow-missed-writes`, those only end leases.
async fn from_etcd(
    admin: &Admin,
    args: &KeyspaceImportArgs,
    users: &mut Users,
) -> Result<(Copied, Option<i64>), KeyspaceError> {
    let request = args.follow.then(listen_for_finish).transpose()?;
    let unreadable = |status| unreadable(args, status);
    let mut etcd = connect_to_etcd(args).await.map_err(unreadable)?;
    users.fetch(&etcd).await?;
    let mut export = Export::begin(etcd.clone()).await.map_err(unreadable)?;
    let Summary { mut revision, keys } = export.summary();
    let mut loader = begin(admin, args, Keyspace::named(&args.name), revision).await?;
    let filled = Box::pin(async {
        let next = async || export.next().await.map_err(unreadable);
        users.protect(&mut loader).await?;
        // Only a copy at etcd's own revision can replay etcd's changes.
        let can_follow = loader.revision() == revision;
        if request.is_some() && !can_follow {
            return Err(KeyspaceError::Ahead(args.name.clone()));
        }
        let summary = fill(&mut loader, &args.name, keys, next).await?;
        let finish = match request {
            Some(request) => Finish::OnRequest(request),
            None => {
                users.fetch(&etcd).await?;
                users.protect(&mut loader).await?;
                if args.allow_missed_writes || current_revision(&etcd).await.map_err(unreadable)? == revision
                {
                    return Ok(summary);
                }
                if !can_follow {
                    let is_busy = was_written_after(&etcd, revision).await;
                    return if is_busy {
                        Err(KeyspaceError::Busy)
                    } else {
                        Ok(summary)
                    };
                }
                Finish::WhenIdle { deadline: None }
            }
        };
        let follower = Follower::begin(&loader).await?;
        warn_if_full(admin, &format!("{}{}", args.name, Keyspace::STAGING_SUFFIX)).await;
        let following = Following {
            args,
            etcd: &mut etcd,
            loader: &mut loader,
            users,
            follower,
            finish,
        };
        following
            .run()
            .await
            .inspect(|summary| revision = summary.revision)
    })
    .await;
    let copied = conclude(loader, filled).await?;
    let missed = current_revision(&etcd).await.ok().map(|now| now - revision);
    if let Some(revisions @ 1..) = missed
        && !args.allow_missed_writes
        && was_written_after(&etcd, revision).await
    {
        let name = args.name.clone();
        return Err(KeyspaceError::Missed { name, revisions });
    }
    Ok((copied, missed))
}

async fn from_snapshot(
    admin: &Admin,
    args: &KeyspaceImportArgs,
    path: &Path,
    users: &mut Users,
) -> Result<Copied, KeyspaceError> {
    let mut file = Saved::open(path).map_err(in_file(path))?;
    match file.origin {
        Origin::Snapshot => {}
        Origin::Member => {
            to_stderr("note: the copy lacks any writes that other members of the etcd made without this one")
        }
        Origin::Bare => to_stderr(
            "warning: this database has no checksum and no WAL, so it may be damaged or lack the latest writes",
        ),
    }
    // Clients may have seen later revisions than the file has. A watch that resumes from one must be told so.
    let revision = match (&file.settings, args.bump_revision) {
        (None, Some(skipped)) => file.summary.revision.saturating_add(skipped),
        (_, skipped) => revision_after_restore(file.summary).saturating_add(skipped.unwrap_or(0)),
    };
    let mut settings = file
        .settings
        .clone()
        .unwrap_or_else(|| Keyspace::named(&args.name));
    if file.settings.is_some() && settings.regions.is_empty() {
        settings.regions = crate::verbs::backup::inherited_regions(path)?;
    }
    let mut loader = begin(admin, args, settings, revision).await?;
    users.adopt(file.realm.take());
    let filled = Box::pin(async {
        users.protect(&mut loader).await?;
        fill(&mut loader, &args.name, file.summary.keys, async || {
            file.next_chunk().map_err(in_file(path))
        })
        .await
    })
    .await;
    conclude(loader, filled).await
}

pub(super) fn in_file(path: &Path) -> impl Fn(snapshot::ReadError) -> KeyspaceError {
    move |source| KeyspaceError::Snapshot {
        path: path.to_owned(),
        source,
    }
}

/// Above every revision that clients have seen since the snapshot, also from an earlier restore of it: no
/// keyspace makes a revision per microsecond. The result fits a double until the year 2255.
pub(super) fn revision_after_restore(snapshot: Summary) -> i64 {
    let micros = i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(0);
    match snapshot.revision < micros {
        true => micros,
        // The clock is wrong.
        false => snapshot.revision.saturating_add(REVISIONS_SKIPPED),
    }
}

/// Fills, verifies and publishes a keyspace.
pub(super) async fn load(
    mut loader: Loader,
    name: &str,
    keys: u64,
    next: impl AsyncFnMut() -> Result<Option<pb::Load>, KeyspaceError>,
) -> Result<Copied, KeyspaceError> {
    let filled = Box::pin(fill(&mut loader, name, keys, next)).await;
    conclude(loader, filled).await
}

async fn fill(
    loader: &mut Loader,
    name: &str,
    keys: u64,
    mut next: impl AsyncFnMut() -> Result<Option<pb::Load>, KeyspaceError>,
) -> Result<Summary, KeyspaceError> {
    let mut progress = Progress::new(format!("keyspace {name}: copied"), keys);
    while let Some(chunk) = next().await? {
        let count = chunk.pairs.len() as u64;
        loader.push(chunk).await?;
        progress.add(count);
    }
    let mut progress = Progress::new(format!("keyspace {name}: verified"), keys);
    Ok(loader.verify(|count| progress.add(count)).await?)
}

/// Publishes a complete copy, and discards any other.
async fn conclude(loader: Loader, filled: Result<Summary, KeyspaceError>) -> Result<Copied, KeyspaceError> {
    match filled {
        Ok(summary) => {
            loader.publish().await?;
            Ok(Copied {
                summary,
                leases: loader.leases(),
            })
        }
        Err(error) => {
            // Failing that, the next attempt drops it.
            drop(loader.discard().await);
            Err(error)
        }
    }
}
