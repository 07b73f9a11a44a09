//! Runs that cannot do what they were asked for, or that are told to end: no evidence, but nothing that the store did
//! wrong either; and no host outlives them.

#![allow(clippy::unwrap_used)]

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use godwit_localcluster::{Signal, signal_group, signal_process};
use tempfile::TempDir;

const HOSTS: usize = 3;
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// A folder, by the name that hosts are told.
fn new_folder() -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().canonicalize().unwrap();
    (folder, path)
}

/// Starts a small run below the folder, in a process group of its own, as a shell does.
fn start(folder: &Path, nemesis: &str, more: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_jepsen"))
        .args(["run", "--network", "proxy", "--workload", "register"])
        .args(["--shards", "2", "--hosts", &HOSTS.to_string()])
        .args(["--seed", "1"])
        .args(["--nemesis", nemesis])
        .args(more)
        .arg("--out")
        .arg(folder.join("run"))
        .process_group(0)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// What the run said until its end, and whether it calls itself good.
fn end_of(run: Child) -> (String, bool) {
    let output = run.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    (said, output.status.success())
}

/// The processes of hosts whose data lies below the folder.
fn hosts_below(folder: &Path) -> Vec<u32> {
    let argument = format!("--data-dir={}", folder.display());
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let hosts = processes.filter_map(|process| {
        let id = process.file_name().to_str()?.parse().ok()?;
        let line = std::fs::read(process.path().join("cmdline")).ok()?;
        let is_host = String::from_utf8_lossy(&line).contains(&argument);
        is_host.then_some(id)
    });
    hosts.collect()
}

/// Waits for a condition while the run goes on.
fn wait_until(run: &mut Child, mut is_met: impl FnMut() -> bool) {
    while !is_met() {
        assert!(run.try_wait().unwrap().is_none(), "the run ended too early");
        thread::sleep(LOOK_PAUSE);
    }
}

/// Hosts that were left behind would run for ever, so they are ended before the test fails.
fn assert_no_host_is_left(folder: &Path) {
    let left = hosts_below(folder);
    left.iter()
        .for_each(|id| signal_process(*id, Signal::KILL).unwrap());
    assert!(left.is_empty(), "left behind: {left:?}");
}

#[test]
fn a_nemesis_that_does_not_exist_is_refused_before_anything_starts() {
    let (_kept, folder) = new_folder();
    for wrong in ["kil-all", "none,kill-all"] {
        let (said, is_good) = end_of(start(&folder, wrong, &[]));
        assert!(!is_good && said.contains("there is no fault"), "{said}");
        assert!(!folder.join("run").exists(), "{said}");
    }
}

#[test]
fn a_fault_that_the_machine_cannot_do_makes_a_run_invalid() {
    let (_kept, folder) = new_folder();
    let (said, is_good) = end_of(start(&folder, "reorder", &[]));
    assert!(!is_good && said.contains("verdict: invalid"), "{said}");
    assert!(said.contains("reorder is not available here"), "{said}");
}

#[test]
fn an_interrupt_ends_faults_and_rounds_and_is_no_violation() {
    let (_kept, folder) = new_folder();
    let mut run = start(&folder, "kill-random", &["--rounds", "2"]);
    let mut hosts = Vec::new();
    wait_until(&mut run, || {
        hosts = hosts_below(&folder);
        hosts.len() == HOSTS
    });
    // One was killed: faults have begun. A count would not show that, since a process has no command line during `exec`.
    let has_ended = |id: &u32| !Path::new(&format!("/proc/{id}")).exists();
    wait_until(&mut run, || hosts.iter().any(has_ended));
    // A terminal tells the whole group.
    signal_group(run.id(), Signal::INT).unwrap();
    let (said, is_good) = end_of(run);
    assert!(!is_good && said.contains("verdict: invalid"), "{said}");
    assert!(said.contains("the run was interrupted"), "{said}");
    assert!(said.contains("1 rounds"), "{said}");
    assert_no_host_is_left(&folder);
}

#[test]
fn a_run_that_is_terminated_takes_its_hosts_with_it() {
    let (_kept, folder) = new_folder();
    let mut run = start(&folder, "none", &[]);
    wait_until(&mut run, || !hosts_below(&folder).is_empty());
    signal_process(run.id(), Signal::TERM).unwrap();
    let (said, is_good) = end_of(run);
    assert!(!is_good && said.contains("interrupted"), "{said}");
    assert_no_host_is_left(&folder);
}

/// As by `jepsen check FOLDER | head -1`.
#[test]
fn a_check_whose_reader_has_left_ends_as_it_would_have() {
    let (_folder, path) = new_folder();
    std::fs::write(path.join("history.jsonl"), "").unwrap();
    let mut check = Command::new(env!("CARGO_BIN_EXE_jepsen"));
    let read = check.arg("check").arg(&path).output().unwrap();
    assert!(!read.stdout.is_empty(), "{read:?}");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let unread = check.stdout(writer).output().unwrap();
    assert_eq!((unread.status, unread.stderr), (read.status, read.stderr));
}

/// As by `jepsen check FOLDER > FILE` on a full disk.
#[cfg(target_os = "linux")]
#[test]
fn a_check_whose_output_is_lost_fails_and_says_so() {
    let (_folder, path) = new_folder();
    std::fs::write(path.join("history.jsonl"), "").unwrap();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let mut check = Command::new(env!("CARGO_BIN_EXE_jepsen"));
    let ended = check.arg("check").arg(&path).stdout(full).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(
        !ended.status.success() && said.contains("the output is incomplete"),
        "{ended:?}"
    );
}
