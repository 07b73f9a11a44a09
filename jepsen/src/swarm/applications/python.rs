//! Adds and locks through the Python client, with its own retries and failover, judged by the checkers of `adds` and `locks`.
//!
//! Each client is a process that runs `python_client.py`, and answers one line with another.

use std::cell::RefCell;
use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::future::{join, join_all};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;

use super::adds::{Counters, Outcome};
use super::locks::{self, Hold};
use super::run::{RETRY_PAUSE, Run};

const PROGRAM: &str = include_str!("python_client.py");
/// Of each workload.
const CLIENTS: usize = 2;
/// Far above the client's own timeouts.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

fn interpreter() -> OsString {
    std::env::var_os("PYTHON").unwrap_or_else(|| "python3".into())
}

/// Whether the interpreter has the package.
pub(crate) fn has_python_client() -> bool {
    let imported = std::process::Command::new(interpreter())
        .args(["-c", "import godwit"])
        .output();
    imported.is_ok_and(|output| output.status.success())
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some([reader]) = run.connect().await else {
        return;
    };
    let (counters, key) = (Counters::default(), |counter| run.key(counter, counter));
    let adding = join_all((0..CLIENTS).map(async |number| {
        let client = Mutex::new(PythonClient::start(run, number)?);
        let add = async |counter, delta| {
            let answer = client
                .lock()
                .await
                .ask(&format!("add {} {delta}", key(counter)))
                .await;
            match answer {
                Ok(Answer::Number(sum)) => {
                    run.count();
                    Outcome::done(run, Some(sum))
                }
                Ok(Answer::Failed) => Outcome::Failed,
                Ok(Answer::Unknown) => Outcome::Unknown,
                Err(error) => {
                    run.report("an add", Err(error));
                    Outcome::Unknown
                }
            }
        };
        counters.keep_adding(run, add).await;
        Ok(())
    }));
    let holds = RefCell::default();
    let locking = join_all((CLIENTS..2 * CLIENTS).map(|number| keep_locking(run, number, &holds)));
    let (added, locked) = join(adding, locking).await;
    for ended in added.into_iter().chain(locked) {
        run.report("a client", ended);
    }
    run.report("the lock", locks::check(&holds.take()));
    let read = async |counter| {
        let pair = reader.get(key(counter)).await?.pair;
        Ok(pair.map_or(0, |pair| pair.number().unwrap_or(-1)))
    };
    counters.conclude(run, read).await;
    let is_free = async || {
        let left = reader.count(client::KeyRange::prefix(run.key(0, "lock"))).await?;
        anyhow::ensure!(left == 0, "{left} keys of the lock are left");
        Ok(())
    };
    run.settle("the lock", is_free).await;
}

async fn keep_locking(run: &Run<'_>, number: usize, holds: &RefCell<Vec<Hold>>) -> anyhow::Result<()> {
    let mut client = PythonClient::start(run, number)?;
    let (ttl, wait) = (locks::TTL.as_secs_f64(), locks::WAIT.as_secs_f64());
    let request = format!("lock {} {ttl} {wait}", run.key(0, "lock"));
    while run.is_on() {
        let requested = run.now();
        let Answer::Number(token) = client.ask(&request).await? else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let acquired = run.now();
        run.note("locks");
        run.pause(200).await;
        let hold = Hold::idle(run, token.try_into()?, requested, acquired);
        holds.borrow_mut().push(hold);
        client.ask("unlock").await?;
    }
    Ok(())
}

enum Answer {
    Number(i64),
    /// It certainly had no effect.
    Failed,
    Unknown,
}

struct PythonClient {
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl PythonClient {
    /// Client `number` prefers the host with that number.
    fn start(run: &Run<'_>, number: usize) -> anyhow::Result<Self> {
        let mut endpoints = run.config().endpoints;
        let first = number % endpoints.len();
        endpoints.rotate_left(first);
        let mut process = Command::new(interpreter())
            .args(["-u", "-c", PROGRAM])
            .args(endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            requests: process.stdin.take().context("no input")?,
            answers: BufReader::new(process.stdout.take().context("no output")?).lines(),
            _process: process,
        })
    }

    async fn ask(&mut self, request: &str) -> anyhow::Result<Answer> {
        self.requests.write_all(format!("{request}\n").as_bytes()).await?;
        let line = tokio::time::timeout(ANSWER_TIMEOUT, self.answers.next_line()).await;
        let line = line.map_err(|_| anyhow!("`{request}` hangs"))??;
        Ok(match line.context("the process has ended")?.as_str() {
            "failed" => Answer::Failed,
            "unknown" => Answer::Unknown,
            number => Answer::Number(number.parse()?),
        })
    }
}
