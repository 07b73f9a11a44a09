//! The whole program: one verb, and its exit code.

use std::ffi::OsString;
use std::num::NonZero;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
pub use godwit_node::process::background_command;
use tokio::runtime::{Builder, Runtime};

use crate::cli::{Cli, Command};
use crate::verbs::{self, Exit};

/// What the shell hears when the arguments make no sense (`EX_USAGE` of sysexits.h): 2 means that a key is absent.
const USAGE: u8 = 64;

/// Parses the arguments (the first is the program's name), runs the verb and says how it ended.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    main_with_version(env!("CARGO_PKG_VERSION"), arguments)
}

/// Like [`main`], with the text that `--version` prints after the program's name.
pub fn main_with_version(version: &'static str, arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let matches = Cli::command().version(version).try_get_matches_from(arguments);
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        // Help that was asked for is one of them.
        Err(told) => {
            let printed = told.print();
            return match told.use_stderr() || printed.is_err() {
                true => ExitCode::from(USAGE),
                false => ExitCode::SUCCESS,
            };
        }
    };
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("godwit: cannot start: {e}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run(cli)) {
        Ok(Exit::Ok) => ExitCode::SUCCESS,
        Ok(Exit::NotFound) => ExitCode::from(2),
        Ok(Exit::Unsound) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("godwit: {e}");
            ExitCode::FAILURE
        }
    }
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

async fn run(cli: Cli) -> Result<Exit, Box<dyn std::error::Error>> {
    let mut out = std::io::stdout();
    match cli.command {
        Command::Dev(args) => Ok(crate::dev::run(&args, &mut out).await.map(|()| Exit::Ok)?),
        Command::Serve(args) => crate::serve::serve(*args)
            .await
            .map(|()| Exit::Ok)
            .map_err(Into::into),
        Command::Init(args) => Ok(verbs::init(&cli.connect, args, &mut out).await?),
        Command::Kv(args) => Ok(verbs::kv(&cli.connect, args, &mut out).await?),
        Command::Admin(args) => Ok(verbs::admin(&cli.connect, args, &mut out).await?),
        Command::Top(args) => Ok(verbs::top(&cli.connect, &args, &mut out).await?),
        Command::Backup(args) => Ok(verbs::backup(&cli.connect, args, &mut out).await?),
        Command::Partition(args) => Ok(verbs::partition(&args, &mut out)?),
        Command::Plan(args) => Ok(verbs::plan(&args, &mut out)?),
        Command::Model(args) => match args.verb.of_cluster() {
            Some(verb) => Ok(verbs::models(&cli.connect, &verb, &mut out).await?),
            None => Ok(verbs::model(&args, &mut out)?),
        },
        Command::Demo(args) => Ok(crate::demo::demo(args).await.map(|()| Exit::Ok)?),
        Command::Completions(args) => Ok(verbs::completions(&args, &mut out)?),
        Command::Man(args) => Ok(verbs::man(&args)?),
    }
}
