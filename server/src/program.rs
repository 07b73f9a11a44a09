//! The whole program: one verb, and its exit code.

use std::ffi::OsString;
use std::io::{self, Write};
use std::num::NonZero;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use tokio::runtime::{Builder, Runtime};

use crate::calls::probe::host_ids;
use crate::cli::{Cli, Command, HostNames, require_units, with_help_layout, with_hint, with_units};
use crate::commands::admin::flags::AdminVerb;
use crate::commands::collection::flags::CollectionVerb;
use crate::commands::keyspace::flags::KeyspaceVerb;
use crate::commands::kv::flags::KvVerb;
use crate::commands::lock::{keeper, supervise};
use crate::commands::{
    about, admin, backup, collection, dev, elect, init, keyspace, kv, lock, model, partition, plan, security,
    serve, top,
};
use crate::output::{Stdout, ignore_closed_pipe, notice};
use crate::{Exit, VerbError};

/// What the shell hears when the arguments make no sense (`EX_USAGE` of sysexits.h): 2 means that a key is absent.
const USAGE: u8 = 64;

/// Parses the arguments (the first is the program's name), runs the verb and says how it ended.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    main_with_version(env!("CARGO_PKG_VERSION"), arguments)
}

/// Like [`main`], with the text that `--version` prints after the program's name.
pub fn main_with_version(version: &'static str, arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_to_exit(version, arguments.into_iter().collect())
}

/// Not generic, so that the subcommands are compiled here and not in each binary.
fn run_to_exit(version: &'static str, arguments: Vec<OsString>) -> ExitCode {
    match arguments.as_slice() {
        [_, first, parent, line @ ..] if first == keeper::KEEP => return keeper::run(parent, line).into(),
        [_, first, parent, program, rest @ ..] if first == supervise::EXEC => {
            return supervise::exec(parent, program, rest).into();
        }
        _ => {}
    }
    let outcome = match runtime() {
        Ok(runtime) => {
            runtime.block_on(async { Box::pin(run(parse(version, &arguments).await?, version)).await })
        }
        Err(error) => Err(format!("cannot start: {error}").into()),
    };
    ExitCode::from(outcome.unwrap_or_else(|error| report(&*error)))
}

async fn parse(version: &'static str, arguments: &[OsString]) -> Result<Cli, Box<dyn std::error::Error>> {
    require_units(arguments)?;
    let names = HostNames::default();
    let command = || {
        with_units(Cli::command())
            .version(version)
            .mut_subcommands(|child| match child.get_name() {
                "admin" => names.accept_in(child),
                _ => child,
            })
    };
    let parse = || {
        // Laying out the help visits every subcommand, and only a line that is not run can print it.
        let matches = command()
            .try_get_matches_from(arguments)
            .or_else(|_| with_help_layout(command()).try_get_matches_from(arguments))?;
        Cli::from_arg_matches(&matches)
    };
    let mut cli = parse().map_err(|error| with_hint(error, arguments))?;
    if let Command::Keyspace(keyspace) = &mut cli.command
        && let KeyspaceVerb::Import(import) = &mut keyspace.verb
        && let (Some(user), None) = (&mut import.user, &import.snapshot)
    {
        security::complete_etcd_user(user, &mut cli.credentials)?;
    }
    security::use_credentials(&cli)?;
    let addresses: Vec<String> = names.ids().keys().cloned().collect();
    if addresses.is_empty() {
        return Ok(cli);
    }
    let ids = Box::pin(host_ids(&cli, addresses)).await?;
    names.ids().extend(ids);
    let mut cli = parse()?;
    if let Command::Admin(args) = &mut cli.command
        && let AdminVerb::CanStop(args) = &mut args.verb
    {
        args.address = names.ids().keys().next().cloned();
    }
    Ok(cli)
}

/// Prints an error and returns its exit code.
fn report(error: &(dyn std::error::Error + 'static)) -> u8 {
    // clap also returns requested help as an error.
    if let Some(usage) = error.downcast_ref::<clap::Error>() {
        let printed = ignore_closed_pipe(usage.print());
        if usage.kind() == clap::error::ErrorKind::InvalidUtf8 {
            notice("name keys and values that are not UTF-8 with --escaped or --hex");
        }
        return if usage.use_stderr() || printed.is_err() {
            USAGE
        } else {
            0
        };
    }
    let code = match error.downcast_ref() {
        Some(VerbError::Print(error)) if error.kind() == io::ErrorKind::BrokenPipe => return 0,
        Some(
            VerbError::Encoding(_)
            | VerbError::NoValue
            | VerbError::DeletesAll
            | VerbError::NotInEntity(_)
            | VerbError::NeedsEntity(_)
            | VerbError::PassiveWithoutEntity,
        ) => USAGE,
        Some(VerbError::Backup(godwit_jobs::BackupError::Interrupted(signal))) => 128 + *signal as u8,
        _ => 1,
    };
    notice(error);
    code
}

/// One processor is left to the log's writer, which every write waits for. `TOKIO_WORKER_THREADS` says otherwise.
fn runtime() -> std::io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let processors = std::thread::available_parallelism().map_or(2, NonZero::get);
        builder.worker_threads((processors - 1).max(1));
    }
    builder.enable_all().build()
}

async fn run(cli: Cli, version: &str) -> Result<u8, Box<dyn std::error::Error>> {
    let mut out = Stdout;
    let exit: Result<Exit, Box<dyn std::error::Error>> = match cli.command {
        Command::Dev(args) => Ok(dev::run(&args, cli.credentials.certs_dir.as_deref(), &mut out)
            .await
            .map(|()| Exit::Ok)?),
        // Without the flush below, which would wait for a reader that hangs.
        Command::Serve(mut args) => {
            args.assignments.splice(..0, cli.credentials.assignments());
            return Ok(serve::serve(*args).await.map(|()| 0)?);
        }
        Command::Cert(args) => Ok(security::cert(&cli.connect, &cli.credentials, &args)
            .await?
            .print(args.json, &mut out)?),
        Command::User(args) => Ok(security::user(&cli.connect, &args)
            .await?
            .print(args.json, &mut out)?),
        Command::Role(args) => Ok(security::role(&cli.connect, &args)
            .await?
            .print(args.json, &mut out)?),
        Command::Security(args) => Ok(security::security(&cli.connect, &cli.credentials, args.verb)
            .await?
            .print(args.json, &mut out)?),
        Command::Init(args) => Ok(init::init(&cli.connect, args, &mut out).await?),
        Command::Elect(verb) => return Ok(elect::elect(&cli.connect, verb, &mut out).await?),
        Command::Lock(args) => return Ok(lock::lock(&cli.connect, args, &mut out).await?),
        Command::Kv(args)
            if matches!(
                args.verb,
                KvVerb::Scan(_) | KvVerb::Export(_) | KvVerb::Watch(_) | KvVerb::Changes(_)
            ) =>
        {
            Ok(kv::kv(&cli.connect, args, &mut io::stdout()).await?)
        }
        Command::Kv(args) => Ok(kv::kv(&cli.connect, args, &mut out).await?),
        Command::Collection(args)
            if matches!(args.verb, CollectionVerb::Scan(_) | CollectionVerb::Watch(_)) =>
        {
            Ok(Box::pin(collection::collection(&cli.connect, args, &mut io::stdout())).await?)
        }
        Command::Collection(args) => {
            Ok(Box::pin(collection::collection(&cli.connect, args, &mut out)).await?)
        }
        Command::Keyspace(args) => Ok(keyspace::keyspace(&cli.connect, args, &mut out).await?),
        Command::Admin(args) => Ok(admin::admin(&cli.connect, args, &mut out).await?),
        Command::Top(args) => Ok(top::top(&cli.connect, &args, &mut out).await?),
        Command::Backup(args) => Ok(backup::backup(&cli.connect, args, &mut out).await?),
        Command::Partition(args) => Ok(partition::partition(&args, &mut out)?),
        Command::Plan(args) => Ok(plan::plan(&args, &mut out)?),
        Command::Model(args) => match args.verb.of_cluster() {
            Some(verb) => Ok(model::models(&cli.connect, &verb, &mut out).await?),
            None => Ok(model::model(&args, &mut out)?),
        },
        Command::Demo(args) => Ok(godwit_demo::demo::demo(args).await.map(|()| Exit::Ok)?),
        Command::Completions(args) => Ok(about::completions(&args, &mut out)?),
        Command::Man(args) => Ok(about::man(&args)?),
        Command::Version(args) => Ok(about::version(&args, version, &mut out)?),
    };
    let code = match exit? {
        Exit::Ok => 0,
        Exit::Unsound => 1,
        Exit::NotFound => 2,
    };
    out.flush()?;
    Ok(code)
}
