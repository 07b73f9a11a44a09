//! A backup command in the background.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use godwit_localcluster::signal_process;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::command_line::Shell;
use crate::harness::{eventually, signal_named, until};

/// Killed when it is dropped.
pub(crate) struct Background {
    child: Child,
    output: NamedTempFile,
    errors: NamedTempFile,
}

impl Background {
    /// Runs `godwit backup ARGUMENTS` in the shell's directory and against its cluster, after the commands in `setup`.
    pub(crate) fn start(sh: &Shell, setup: &str, arguments: &str) -> Self {
        let (output, errors) = (NamedTempFile::new().unwrap(), NamedTempFile::new().unwrap());
        let script = format!("{setup}\nexec \"$0\" backup {arguments} --json --scratch-dir scratch");
        let child = Command::new("bash")
            .args(["-ec", &script, env!("CARGO_BIN_EXE_godwit")])
            .env("GODWIT_CONNECT", sh.run("echo -n $GODWIT_CONNECT"))
            .current_dir(directory(sh))
            .stdin(Stdio::null())
            .stdout(output.reopen().unwrap())
            .stderr(errors.reopen().unwrap())
            .spawn()
            .unwrap();
        Self {
            child,
            output,
            errors,
        }
    }

    /// The points that it has reported.
    pub(crate) fn points(&self) -> Vec<Value> {
        let output = std::fs::read_to_string(&self.output).unwrap();
        Vec::from_iter(output.lines().filter_map(|line| serde_json::from_str(line).ok()))
    }

    /// How many of them begin a chain.
    pub(crate) fn fulls(&self) -> usize {
        self.points()
            .iter()
            .filter(|point| point["kind"] == "full")
            .count()
    }

    /// Waits for a point that was begun after this call, and returns its time.
    pub(crate) async fn next_point(&self) -> String {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        eventually("a new point", || async {
            // The first with a later time may have been cut before.
            let mut later = self
                .points()
                .into_iter()
                .filter(|point| point["time_ms"].as_u64() > Some(now_ms + 2));
            let point = later.nth(1).ok_or_else(|| self.errors())?;
            Ok(point["time"].as_str().unwrap().to_owned())
        })
        .await
    }

    pub(crate) fn errors(&self) -> String {
        std::fs::read_to_string(&self.errors).unwrap()
    }

    pub(crate) async fn until_it_says(&self, text: &str) {
        until(text, || self.errors().contains(text)).await;
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Sends a signal, and returns the exit code.
    pub(crate) async fn stop(&mut self, signal: &str) -> Option<i32> {
        signal_process(self.child.id(), signal_named(signal)).unwrap();
        self.exit_code().await
    }

    pub(crate) async fn exit_code(&mut self) -> Option<i32> {
        let ended = eventually("it ends", || {
            std::future::ready(self.child.try_wait().unwrap().ok_or_else(String::new))
        });
        ended.await.code()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

pub(crate) fn directory(sh: &Shell) -> PathBuf {
    sh.run("echo -n $PWD").into()
}

/// The manifests in a directory's records, oldest first.
pub(crate) fn manifests(repository: &Path) -> Vec<Value> {
    let mut paths = Vec::from_iter(
        repository
            .join("points")
            .read_dir()
            .unwrap()
            .map(|entry| entry.unwrap().path()),
    );
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    paths.sort();
    let manifest =
        |path| serde_json::from_slice::<Value>(&std::fs::read(path).unwrap()).unwrap()["manifest"].take();
    Vec::from_iter(paths.into_iter().map(manifest))
}
