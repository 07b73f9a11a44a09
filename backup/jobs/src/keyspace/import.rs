//! Loading a keyspace from a running etcd or from a snapshot.

use std::path::Path;
use std::time::UNIX_EPOCH;

use godwit_backup::Progress;
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::{
    Existing, Export, Follower, Loader, Origin, Reach, Saved, Summary, current_revision, snapshot,
    was_written_after,
};
use godwit_etcd::{Endpoint, pb};
use placement::Keyspace;

use super::follow::{Finish, Following};
use super::progress::KeyCount;
use super::source::{connect_to_etcd, unreadable};
use super::users::Users;
use super::{EtcdSource, ImportJob, ImportSource, Imported};
use crate::KeyspaceError;

const REVISIONS_SKIPPED: i64 = 1_000_000_000;

/// What a copy holds.
pub(crate) struct Copied {
    pub(crate) summary: Summary,
    pub(crate) leases: usize,
}

pub(crate) async fn import(
    admin: &Admin,
    job: &ImportJob,
    tell: Progress<'_>,
) -> Result<Imported, KeyspaceError> {
    let mut users = Users::for_target(admin, &job.name).await?;
    let (copied, revisions_missed) = match &job.source {
        ImportSource::Snapshot { path, bump_revision } => {
            let copying = from_snapshot(admin, job, path, *bump_revision, &mut users, tell);
            (Box::pin(copying).await?, None)
        }
        ImportSource::Etcd(source) => {
            let (copied, missed) = Box::pin(from_etcd(admin, job, source, &mut users, tell)).await?;
            if let Some(missed @ 1..) = missed.filter(|_| source.allow_missed_writes) {
                tell(format!(
                    "note: etcd has gone on by {missed} revisions, which the copy lacks"
                ));
            }
            (copied, missed)
        }
    };
    warn_if_full(admin, &job.name, tell).await;
    users.warn_of_kept_users(tell);
    Ok(Imported {
        revision: copied.summary.revision,
        keys: copied.summary.keys,
        leases: copied.leases,
        revisions_missed,
        users: users.report(tell),
    })
}

async fn warn_if_full(admin: &Admin, name: &str, tell: Progress<'_>) {
    if let Ok(Some(keyspace)) = admin.find(name).await
        && let Ok(status) = admin.open(keyspace.shard).call(pb::StatusRequest {}).await
        && status.db_size_in_use.cast_unsigned() >= keyspace.settings.quota_bytes
    {
        tell(format!(
            "godwit: warning: the copy is over its quota; raise it with \
             `godwit keyspace update {name} --quota-bytes SIZE`"
        ));
    }
}

/// The job's settings win over the settings of an existing target, and those over `fallback`.
async fn begin(
    admin: &Admin,
    job: &ImportJob,
    fallback: Keyspace,
    revision: i64,
) -> Result<Loader, KeyspaceError> {
    let saved_regions = fallback.regions.clone();
    let base = admin
        .find(&job.name)
        .await?
        .map_or(fallback, |target| target.settings);
    let settings = (job.settings)(Keyspace {
        name: job.name.clone(),
        ..base
    });
    let is_within = !settings.regions.is_empty() && settings.regions.is_subset(&saved_regions);
    if !saved_regions.is_empty() && !is_within && !job.widen {
        return Err(KeyspaceError::Unconfined {
            name: job.name.clone(),
            regions: saved_regions.into_iter().map(|region| region.0).collect(),
        });
    }
    let existing = if job.replace {
        Existing::Replace
    } else {
        Existing::Refuse
    };
    let reach = if job.widen {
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
    job: &ImportJob,
    source: &EtcdSource,
    users: &mut Users,
    tell: Progress<'_>,
) -> Result<(Copied, Option<i64>), KeyspaceError> {
    let request = source.follow_until.clone();
    let unreadable = |status| unreadable(source, status);
    let mut etcd = connect_to_etcd(source).await.map_err(unreadable)?;
    users.fetch(&etcd).await?;
    let mut export = Export::begin(etcd.clone()).await.map_err(unreadable)?;
    let Summary { mut revision, keys } = export.summary();
    let mut loader = begin(admin, job, Keyspace::named(&job.name), revision).await?;
    let filled = Box::pin(async {
        let next = async || export.next().await.map_err(unreadable);
        users.protect(&mut loader).await?;
        // Only a copy at etcd's own revision can replay etcd's changes.
        let can_follow = loader.revision() == revision;
        if request.is_some() && !can_follow {
            return Err(KeyspaceError::Ahead(job.name.clone()));
        }
        let summary = fill(&mut loader, &job.name, keys, next, tell).await?;
        let finish = match request {
            Some(request) => Finish::OnRequest(request),
            None => {
                users.fetch(&etcd).await?;
                users.protect(&mut loader).await?;
                if source.allow_missed_writes
                    || current_revision(&etcd).await.map_err(unreadable)? == revision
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
        warn_if_full(admin, &format!("{}{}", job.name, Keyspace::STAGING_SUFFIX), tell).await;
        let following = Following {
            name: &job.name,
            source,
            tell,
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
        && !source.allow_missed_writes
        && was_written_after(&etcd, revision).await
    {
        let name = job.name.clone();
        return Err(KeyspaceError::Missed { name, revisions });
    }
    Ok((copied, missed))
}

async fn from_snapshot(
    admin: &Admin,
    job: &ImportJob,
    path: &Path,
    bump_revision: Option<i64>,
    users: &mut Users,
    tell: Progress<'_>,
) -> Result<Copied, KeyspaceError> {
    let mut file = Saved::open(path).map_err(in_file(path))?;
    match file.origin {
        Origin::Snapshot => {}
        Origin::Member => {
            let gap = "any writes that other members of the etcd made without this one";
            tell(format!("note: the copy lacks {gap}"));
        }
        Origin::Bare => tell(
            "warning: this database has no checksum and no WAL, so it may be damaged or \
             lack the latest writes"
                .to_owned(),
        ),
    }
    // Clients may have seen later revisions than the file has. A watch that resumes from one must be told so.
    let revision = match (&file.settings, bump_revision) {
        (None, Some(skipped)) => file.summary.revision.saturating_add(skipped),
        (_, skipped) => revision_after_restore(file.summary).saturating_add(skipped.unwrap_or(0)),
    };
    let mut settings = file
        .settings
        .clone()
        .unwrap_or_else(|| Keyspace::named(&job.name));
    if file.settings.is_some() && settings.regions.is_empty() {
        settings.regions = crate::settings::inherited_regions(path)?;
    }
    let mut loader = begin(admin, job, settings, revision).await?;
    users.adopt(file.realm.take());
    let filled = Box::pin(async {
        users.protect(&mut loader).await?;
        let keys = file.summary.keys;
        let next = async || file.next_chunk().map_err(in_file(path));
        fill(&mut loader, &job.name, keys, next, tell).await
    })
    .await;
    conclude(loader, filled).await
}

pub(crate) fn in_file(path: &Path) -> impl Fn(snapshot::ReadError) -> KeyspaceError {
    move |source| KeyspaceError::Snapshot {
        path: path.to_owned(),
        source,
    }
}

/// Above every revision that clients have seen since the snapshot, also from an earlier restore of it: no
/// keyspace makes a revision per microsecond. The result fits a double until the year 2255.
pub(crate) fn revision_after_restore(snapshot: Summary) -> i64 {
    let micros = i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(0);
    match snapshot.revision < micros {
        true => micros,
        // The clock is wrong.
        false => snapshot.revision.saturating_add(REVISIONS_SKIPPED),
    }
}

/// Fills, verifies and publishes a keyspace.
pub(crate) async fn load(
    mut loader: Loader,
    name: &str,
    keys: u64,
    next: impl AsyncFnMut() -> Result<Option<pb::Load>, KeyspaceError>,
    tell: Progress<'_>,
) -> Result<Copied, KeyspaceError> {
    let filled = Box::pin(fill(&mut loader, name, keys, next, tell)).await;
    conclude(loader, filled).await
}

async fn fill(
    loader: &mut Loader,
    name: &str,
    keys: u64,
    mut next: impl AsyncFnMut() -> Result<Option<pb::Load>, KeyspaceError>,
    tell: Progress<'_>,
) -> Result<Summary, KeyspaceError> {
    let mut progress = KeyCount::new(format!("keyspace {name}: copied"), keys, tell);
    while let Some(chunk) = next().await? {
        let count = chunk.pairs.len() as u64;
        loader.push(chunk).await?;
        progress.add(count);
    }
    let mut progress = KeyCount::new(format!("keyspace {name}: verified"), keys, tell);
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
