//! Runs the `console` blocks of the quick start, and compares the output wherever the page shows one.
//!
//! The only substitution is that the cluster gets free ports.

use std::path::Path;
use std::process::Command;

use super::dev::Dev;
use super::harness::godwit;

const DOCUMENTED_CONSOLE: &str = "http://127.0.0.1:7480/";
const DOCUMENTED_ADDRESSES: &str = "127.0.0.1:7420,127.0.0.1:7421,127.0.0.1:7422";

#[tokio::test]
async fn its_commands_work_as_shown() {
    let page = std::fs::read_to_string("../docs/guide/quickstart.md").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut dev = None;
    for (command, expected) in steps(&page) {
        let printed = if let Some(flags) = command.strip_prefix("godwit dev") {
            drop(dev.take());
            let dev = dev.insert(Dev::start(directory.path(), flags).await);
            let console = dev.line_after("Console: ").await;
            dev.printed()
                .replace(&dev.connect, DOCUMENTED_ADDRESSES)
                .replace(&console, DOCUMENTED_CONSOLE)
        } else {
            shell(directory.path(), &dev.as_ref().unwrap().connect, command)
        };
        if !expected.is_empty() {
            assert_eq!(printed.trim_end(), expected, "{command}");
        }
    }
    assert!(dev.is_some(), "the page has no commands");
}

#[test]
fn the_version_names_the_release_and_the_commit() {
    let (_, version, _) = godwit(&["--version"]);
    let commit = version.strip_prefix(concat!("godwit ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = commit.and_then(|rest| rest.strip_suffix(")\n")).expect(&version);
    let is_hash = commit.len() == 12 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    assert!(
        is_hash || (commit == "unknown commit" && !Path::new("../.git").exists()),
        "{version}"
    );
}

/// Each command, with the output shown below it.
pub(crate) fn steps(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```")
        .filter_map(|block| block.strip_prefix("console"))
        .flat_map(|block| block.trim_end().split("\n$ ").skip(1))
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
}

pub(crate) fn shell(directory: &Path, connect: &str, command: &str) -> String {
    let binaries = Path::new(env!("CARGO_BIN_EXE_godwit")).parent().unwrap();
    let output = Command::new("sh")
        .args(["-c", command])
        .current_dir(directory)
        .env(
            "PATH",
            format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()),
        )
        .env("GODWIT_CONNECT", connect)
        .output()
        .unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
