//! Runs the real controller through the golden scripts in `testscripts`, with paused time and fake hosts.
//!
//! A fake host reports what the placement state says of it, except where the script says otherwise. It records each
//! order and carries out none, so the script supplies the effect. `jepsen simulate` tests against real hosts.
//!
//! ```text
//! cluster [hosts=3] [shards=1] [version=N] [ready=no] [SECTION.SETTING=VALUE]...    host N is in zone zN, region rN
//! start, depose                      a term of control begins, or its Raft term ends
//! run DURATION
//! host N [silent=BOOL] [delay=DURATION] [refuses=TEXT] [full=BOOL] [supports=VERSION] [lacks=SHARD]
//!        [ahead=DURATION] [cpu_wait=DURATION] [rtt=ZONE/DURATION] [foreign=BOOL] [found_corrupt=REPLICA]
//!        [shortage=TEXT]
//! shard N [leader=HOST] [bytes=N] [reads=ZONE/PER_SECOND]
//! home SHARD HOST, split SHARD KEY, collection NAME, join, pause ORIGIN, resume ORIGIN, factor N    an operator's entries
//! validation [chooses=RULE]          the outcome of later trainings; without a rule they cannot start
//! stamp DURATION                     an entry from a clock that is so far ahead
//! limit                              the size above which shards are split
//! status, waits, blockers, windows   what the controller and the archive show
//! ```
//!
//! The output has each history event (`log`), each order (`h2`) and each report to the local host, with the seconds
//! since the script began. An order that is repeated is shown once in a command. `UPDATE_GOLDENFILES=1` rewrites it.

#![allow(clippy::unwrap_used)]

mod hosts;
mod log;
mod story;
mod surroundings;
mod transcript;
mod transport;

fn run(part: &str) {
    let folder = std::fs::read_dir(format!("testscripts/{part}")).unwrap();
    let scripts = Vec::from_iter(folder.map(|entry| entry.unwrap().path()));
    assert!(scripts.len() >= 2, "{part} needs two scripts");
    for script in scripts {
        goldenscript::run(&mut story::Story::default(), script).unwrap();
    }
}

macro_rules! parts {
    ($($part:ident),*) => {$(
        #[test]
        fn $part() {
            run(stringify!($part));
        }
    )*};
}

parts!(
    observer,
    migrator,
    repairer,
    partitioner,
    models,
    collections,
    rebalancer,
    control_loop
);
