//! A process that runs commands through the client of one language.
//!
//! `client/conformance/README.md` describes the protocol, and `client/conformance/build-drivers` makes the programs.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::history::Outcome;

const LANGUAGES: [&str; 3] = ["python", "typescript", "go"];
const CLIENT_TIMEOUT_MS: u64 = 4_000;
/// Far above the client's own timeouts.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Driver {
    pub(super) language: &'static str,
    commands: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
    last_id: u64,
    /// Commands run concurrently, so a line can arrive while another is awaited.
    unread: Vec<Line>,
    _process: Child,
}

#[derive(Deserialize)]
struct Line {
    id: u64,
    #[serde(flatten)]
    message: Message,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Message {
    Event(Value),
    Ok(Value),
    Error(Failure),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Failure {
    reason: String,
    maybe_applied: bool,
    message: String,
}

/// Those whose driver has been built.
pub(crate) fn built_languages() -> Vec<&'static str> {
    Vec::from_iter(LANGUAGES.into_iter().filter(|it| program(it).exists()))
}

/// A sentence for each of the others.
pub(crate) fn missing_languages() -> Vec<String> {
    let missing = LANGUAGES.into_iter().filter(|it| !program(it).exists());
    Vec::from_iter(missing.map(|language| {
        format!(
            "the {language} client, since client/conformance/build-drivers has not made {}",
            program(language).display()
        )
    }))
}

impl Driver {
    pub(super) async fn start(language: &'static str, endpoints: &[String]) -> anyhow::Result<Self> {
        let mut process = Command::new(program(language))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut driver = Self {
            language,
            commands: process.stdin.take().context("no input")?,
            lines: BufReader::new(process.stdout.take().context("no output")?).lines(),
            last_id: 0,
            unread: Vec::new(),
            _process: process,
        };
        let connect = json!({"op": "connect", "endpoints": endpoints, "timeoutMs": CLIENT_TIMEOUT_MS});
        let connected = driver.call(connect).await?;
        ensure!(matches!(connected, Outcome::Ok(_)), "it cannot connect");
        Ok(driver)
    }

    pub(super) async fn call(&mut self, command: Value) -> anyhow::Result<Outcome<Value>> {
        let id = self.send(command).await?;
        self.reply(id).await
    }

    /// Returns the command's id.
    pub(super) async fn send(&mut self, mut command: Value) -> anyhow::Result<u64> {
        self.last_id += 1;
        command["id"] = Value::from(self.last_id);
        self.commands.write_all(format!("{command}\n").as_bytes()).await?;
        Ok(self.last_id)
    }

    /// `None` if the command ends without one. Cancelling this loses no line.
    pub(super) async fn first_event(&mut self, id: u64) -> anyhow::Result<Option<Value>> {
        let index = self.wait_for_line(id).await?;
        Ok(match &self.unread[index].message {
            Message::Event(event) => Some(event.clone()),
            Message::Ok(_) | Message::Error(_) => None,
        })
    }

    /// Skips the command's events.
    pub(super) async fn reply(&mut self, id: u64) -> anyhow::Result<Outcome<Value>> {
        loop {
            let index = self.wait_for_line(id).await?;
            match self.unread.remove(index).message {
                Message::Event(_) => {}
                Message::Ok(result) => return Ok(Outcome::Ok(result)),
                Message::Error(failure) => return failure.outcome(),
            }
        }
    }

    /// Returns its index among the unread.
    async fn wait_for_line(&mut self, id: u64) -> anyhow::Result<usize> {
        loop {
            if let Some(index) = self.unread.iter().position(|line| line.id == id) {
                return Ok(index);
            }
            let read = tokio::time::timeout(ANSWER_TIMEOUT, self.lines.next_line()).await;
            let line = read
                .context("a command hangs")??
                .context("the process has ended")?;
            self.unread.push(serde_json::from_str(&line)?);
        }
    }
}

impl Failure {
    /// An error if no fault of the cluster explains it.
    fn outcome(&self) -> anyhow::Result<Outcome<Value>> {
        match self.reason.as_str() {
            "ABORTED" | "USAGE" => bail!("{}: {}", self.reason, self.message),
            _ if self.maybe_applied => Ok(Outcome::Info),
            _ => Ok(Outcome::Fail),
        }
    }
}

/// A key or value for a command.
pub(super) fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

/// A value in a reply; `None` for an absent key.
pub(super) fn decode(value: &Value) -> anyhow::Result<Option<String>> {
    match value.as_str() {
        Some(encoded) => Ok(Some(String::from_utf8(STANDARD.decode(encoded)?)?)),
        None => Ok(None),
    }
}

fn program(language: &str) -> PathBuf {
    let default = || Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target/drivers");
    let directory = std::env::var_os("DRIVERS").map_or_else(default, PathBuf::from);
    directory.join(language)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_says_whether_its_write_may_have_been_applied() {
        for (reason, maybe_applied, expected) in [
            ("UNAVAILABLE", true, Some(Outcome::Info)),
            ("CONFLICT", false, Some(Outcome::Fail)),
            ("ABORTED", false, None),
        ] {
            let error = json!({"reason": reason, "maybeApplied": maybe_applied, "message": ""});
            let line: Line = serde_json::from_str(&json!({"id": 7, "error": error}).to_string()).unwrap();
            let Message::Error(failure) = line.message else {
                panic!("{reason} is not read as an error");
            };
            assert_eq!((line.id, failure.outcome().ok()), (7, expected));
        }
    }
}
