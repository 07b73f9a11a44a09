//! Some seeded bugs, each of which must be found. All of them: `jepsen mutants`.

#![allow(clippy::unwrap_used)]

use jepsen::mutants::Hunting;

/// Bugs of reads, sessions, homes, migrations, quorums, checksums and resumed copies: each found by one of the first schedules.
const SOME: [&str; 8] = ["B1", "B9", "B10", "B13", "B14", "B19", "B30", "B81"];
/// Those that the search of the commit protocol finds, within seconds.
const SEARCHED: [&str; 9] = ["B50", "B51", "B52", "B53", "B56", "B57", "B58", "B59", "B61"];

#[test]
#[ignore = "long"]
fn some_seeded_bugs_are_found() {
    let folder = tempfile::tempdir().unwrap();
    let program = Some(env!("CARGO_BIN_EXE_jepsen").into());
    let hunting = Hunting::new(program, folder.path().to_owned(), 1).unwrap();
    for bug in SOME.into_iter().chain(SEARCHED) {
        let hunt = hunting.hunt(bug).unwrap();
        println!("{hunt}");
        assert!(hunt.caught, "{hunt}");
    }
}
