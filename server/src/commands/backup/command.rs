//! `godwit backup`: makes a job of the flags, runs it and prints its report. Progress goes to standard error.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use godwit_backup::{Manifest, Part};
use godwit_bucket::Point;
use godwit_jobs::{
    self as jobs, BackupError, CLEANUP_TIMEOUT, CreateJob, FollowJob, PruneJob, RestoreJob, STDIO, Scope,
    Scratch, Sources,
};

use super::flags::{
    BackupArgs, BackupCreateArgs, BackupFollowArgs, BackupPointArgs, BackupRestoreArgs, BackupVerb,
};
use super::points;
use super::reports::{self, Output};
use crate::calls::job_env::env_of;
use crate::cli::ConnectArgs;
use crate::commands::admin::read_rules::ASSUMPTION;
use crate::output::to_stderr;
use crate::{Exit, VerbError};

/// Does what the verb says and prints its answer.
pub async fn backup(connect: &ConnectArgs, args: BackupArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let is_streamed = matches!(&args.verb, BackupVerb::Create(create) if create.folder.as_os_str() == STDIO);
    // Those that write to a destination catch signals themselves, to clean up there.
    let grace = match args.verb {
        BackupVerb::Create(_) | BackupVerb::Follow(_) if !is_streamed => 2 * CLEANUP_TIMEOUT,
        _ => Duration::ZERO,
    };
    let (env, scratch) = (&env_of(connect), &mut Scratch::new(args.scratch_dir, grace));
    let answer = |(document, text): Output| if args.json { document.to_string() } else { text };
    let output = match &args.verb {
        BackupVerb::Create(args) => {
            let (job, mut stdout) = (create_job(args), io::stdout());
            let created = match is_streamed {
                true if stdout.is_terminal() => return Err(BackupError::Terminal.into()),
                true => job.stream(env, &mut stdout, scratch).await?,
                false => job.run(env, &args.folder, scratch).await?,
            };
            points::with_point(reports::created(&created.manifest), created.point)
        }
        BackupVerb::Verify(args) if args.all => {
            let sources = sources(&args.folders, &args.point);
            reports::intact(&jobs::verify_all(&sources, scratch, env.progress).await?)
        }
        BackupVerb::Verify(args) => {
            let sources = sources(&args.folders, &args.point);
            let (verified, point) = jobs::verify(&sources, scratch, env.progress).await?;
            points::with_point(reports::verified(&verified), point)
        }
        BackupVerb::Restore(args) => {
            let job = restore_job(args)?;
            let report = job.run(env, scratch).await?;
            points::with_point(reports::restore(&report), report.point)
        }
        BackupVerb::Abandon(args) => {
            jobs::abandon_restore(env, args.id).await?;
            reports::abandoned(args.id)
        }
        BackupVerb::List(args) => points::listing(&jobs::points::list(&args.url, env.progress).await?),
        BackupVerb::Prune(args) => {
            let job = PruneJob {
                newest: args.newest.clone(),
                keep_last: args.keep_last,
                shorten_to: args.shorten_to,
            };
            reports::pruned(&job.run(env.progress)?)
        }
        BackupVerb::Follow(args) => {
            let mut print = |point: &Point, manifest: &Manifest, size: u64| {
                // A full disk under the log must not stop the backups.
                drop(writeln!(
                    out,
                    "{}",
                    answer(points::committed(point, manifest, size))
                ));
            };
            follow_job(args).run(env, scratch.path()?, &mut print).await?;
            return Ok(Exit::Ok);
        }
    };
    let answer = answer(output);
    match is_streamed {
        true => to_stderr(&answer),
        false => writeln!(out, "{answer}")?,
    }
    Ok(Exit::Ok)
}

fn create_job(args: &BackupCreateArgs) -> CreateJob {
    CreateJob {
        incremental_from: args.incremental_from.clone(),
        piece: Duration::from_millis(args.piece_ms),
        from_data_dir: args.from_data_dir.clone(),
        allow_partial: args.allow_partial,
        encrypt_to: args.encrypt_to.clone(),
    }
}

fn follow_job(args: &BackupFollowArgs) -> FollowJob {
    FollowJob {
        destination: args.url.clone(),
        every: args.every,
        keep: args.keep,
        shorten_to: args.shorten_to,
        full_every: args.full_every,
        encrypt_to: args.encrypt_to.clone(),
        metrics_listen: args.metrics_listen.clone(),
        piece: Duration::from_millis(args.piece_ms),
    }
}

fn restore_job(args: &BackupRestoreArgs) -> Result<RestoreJob, VerbError> {
    let scope = match (&args.prefix, &args.entity, &args.keyspace) {
        (Some(prefix), ..) => Scope::Keys(Part::Prefix(args.encoding.decode(prefix)?)),
        (_, Some(entity), _) => Scope::Keys(Part::Entity(entity.clone())),
        (.., Some(name)) => Scope::Keyspace(name.clone()),
        (None, None, None) => Scope::All,
    };
    Ok(RestoreJob {
        sources: sources(&args.folders, &args.point),
        scope,
        into_non_empty: args.into_non_empty,
        skip_leased: args.skip_leased,
        allow_partial: args.allow_partial,
        allow_insecure: args.allow_insecure,
        allow_other_cluster: args.allow_other_cluster,
        reuse_name: args.reuse_name,
        widen: args.widen,
        exact: args.exact,
        keep_newer: args.keep_newer,
        dry_run: args.dry_run,
        read_lease_notice: ASSUMPTION,
    })
}

fn sources(paths: &[PathBuf], point: &BackupPointArgs) -> Sources {
    Sources {
        paths: paths.to_vec(),
        at_ms: point.at.map(|at| at.at_ms(jobs::now_ms())),
        identities: point.identity.clone(),
    }
}
