//! Adds, registers and a lock through the clients for Python, TypeScript and Go, with their own retries and failover.
//!
//! Each language has a [`Driver`] for each workload, and all of them use the same keys. The checkers are those of
//! `adds`, of linearizability and of `locks`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use client::KeyRange;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::adds::{self, Counters};
use super::driver::{Driver, built_languages, decode, encode};
use super::entities::history::{History, read_of};
use super::locks::{self, Hold};
use super::run::Run;
use crate::history::{Action, Outcome, Swapped, Wrote};
use crate::linearizability::{self, Bounds};

/// New keys keep the checker's search short.
const STEPS_PER_REGISTER: usize = 40;

#[derive(Clone, Copy)]
enum Workload {
    Adds,
    Registers,
    Lock,
}

struct Shared<'a> {
    run: &'a Run<'a>,
    /// The languages that have not had a success yet.
    unproven: RefCell<BTreeSet<&'static str>>,
    counters: Counters,
    registers: History,
    register_steps: Cell<usize>,
    holds: RefCell<Vec<Hold>>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some([reader]) = run.connect().await else {
        return;
    };
    let languages = built_languages();
    let shared = Shared {
        run,
        unproven: RefCell::new(languages.iter().copied().collect()),
        counters: Counters::default(),
        registers: History::default(),
        register_steps: Cell::default(),
        holds: RefCell::default(),
    };
    let mut clients = Vec::new();
    for language in languages {
        for workload in [Workload::Adds, Workload::Registers, Workload::Lock] {
            let first_host = clients.len();
            clients.push(shared.play(language, workload, first_host));
        }
    }
    join_all(clients).await;
    shared.check();
    let read = async |counter| {
        let pair = reader.get(run.key(counter, counter)).await?.pair;
        Ok(pair.map_or(0, |pair| pair.number().unwrap_or(-1)))
    };
    shared.counters.conclude(run, read).await;
    let is_free = async || {
        let left = reader.count(KeyRange::prefix(run.key(0, "lock"))).await?;
        ensure!(left == 0, "{left} keys of the lock are left");
        Ok(())
    };
    run.settle("the lock", is_free).await;
}

impl Shared<'_> {
    /// `first_host` wraps around.
    async fn play(&self, language: &'static str, workload: Workload, first_host: usize) {
        let mut endpoints = self.run.config().endpoints;
        let first = first_host % endpoints.len();
        endpoints.rotate_left(first);
        let ended = match (Driver::start(language, &endpoints).await, workload) {
            (Ok(driver), Workload::Adds) => self.keep_adding(driver).await,
            (Ok(driver), Workload::Registers) => self.keep_using_registers(driver).await,
            (Ok(driver), Workload::Lock) => self.keep_locking(driver).await,
            (Err(error), _) => Err(error),
        };
        self.run.report(language, ended);
    }

    fn check(&self) {
        let registers = self
            .registers
            .check(|all| linearizability::check(all, Bounds::default()));
        self.run.report("the registers", registers);
        self.run.report("the lock", locks::check(&self.holds.borrow()));
    }

    async fn keep_adding(&self, driver: Driver) -> anyhow::Result<()> {
        let (driver, failure) = (Mutex::new(driver), RefCell::new(None));
        let add = async |counter: usize, delta: i64| {
            let mut driver = driver.lock().await;
            self.add(&mut driver, counter, delta)
                .await
                .unwrap_or_else(|error| {
                    failure.borrow_mut().get_or_insert(error);
                    adds::Outcome::Unknown
                })
        };
        self.counters.keep_adding(self.run, add).await;
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Adds alone, in a transaction, or by a transaction that reads and puts.
    async fn add(&self, driver: &mut Driver, counter: usize, delta: i64) -> anyhow::Result<adds::Outcome> {
        let key = encode(&self.run.key(counter, counter));
        let step = |op: &str| json!({"op": op, "key": key, "delta": delta.to_string()});
        let (kind, command) = match self.run.below(5) {
            0 => ("transactions", transaction(&[step("add")])),
            1 => ("transactions", transaction(&[step("increment")])),
            _ => ("adds", step("add")),
        };
        Ok(match self.call(driver, kind, command).await? {
            Outcome::Ok(done) => {
                let sum = match done["value"].as_str() {
                    Some(sum) => Some(sum.parse::<i64>()?),
                    None => number_read(&done)?.map(|before| before.wrapping_add(delta)),
                };
                adds::Outcome::done(self.run, sum)
            }
            Outcome::Fail => adds::Outcome::Failed,
            Outcome::Info => adds::Outcome::Unknown,
        })
    }

    async fn keep_using_registers(&self, mut driver: Driver) -> anyhow::Result<()> {
        let run = self.run;
        while run.is_on() {
            let step = self.register_steps.replace(self.register_steps.get() + 1);
            let number = step / STEPS_PER_REGISTER;
            let (key, sent) = (run.key(number, format!("register-{number}")), run.now());
            if let Some(action) = self.use_register(&mut driver, &key, step.to_string()).await? {
                self.registers.record(run, sent, [(key, action)]);
            }
            run.pause(150).await;
        }
        Ok(())
    }

    /// Puts, swaps in a transaction, or gets. `None` for a get that failed.
    async fn use_register(
        &self,
        driver: &mut Driver,
        key: &str,
        value: String,
    ) -> anyhow::Result<Option<Action>> {
        let get = json!({"op": "get", "key": encode(key)});
        let put = json!({"op": "put", "key": encode(key), "value": encode(&value)});
        Ok(match self.run.below(4) {
            0 => Some(put_of(value, &self.call(driver, "puts", put).await?)),
            1 => match self
                .call(driver, "transactions", transaction(&[get, put]))
                .await?
            {
                Outcome::Ok(done) => Some(swap_of(decode(&done["reads"][0])?, value)),
                // What it read is unknown.
                other => Some(put_of(value, &other)),
            },
            _ => match self.call(driver, "gets", get).await? {
                Outcome::Ok(found) => Some(read_of(decode(&found["value"])?)),
                Outcome::Fail | Outcome::Info => None,
            },
        })
    }

    /// A wait that is too long ends as a hold does, by a cancellation.
    async fn keep_locking(&self, mut driver: Driver) -> anyhow::Result<()> {
        let (name, ttl_ms) = (encode(&self.run.key(0, "lock")), locks::TTL.as_millis() as u64);
        while self.run.is_on() {
            let requested = self.run.now();
            let id = driver
                .send(json!({"op": "lock", "name": name, "ttlMs": ttl_ms}))
                .await?;
            let waited = tokio::time::timeout(locks::WAIT, driver.first_event(id)).await;
            if let Some(event) = waited.unwrap_or(Ok(None))? {
                let token = event["token"].as_str().context("no token")?.parse::<u64>()?;
                let mut hold = Hold::in_driver(token, requested, self.run.now());
                self.note(&driver, "locks");
                self.run.pause(200).await;
                self.write_fenced(&mut driver, id, &mut hold).await?;
                self.holds.borrow_mut().push(hold);
            }
            driver.call(json!({"op": "cancel", "target": id})).await?;
            driver.reply(id).await?;
            self.run.pause(200).await;
        }
        Ok(())
    }

    /// `lock` is the id of the command that holds it.
    async fn write_fenced(&self, driver: &mut Driver, lock: u64, hold: &mut Hold) -> anyhow::Result<()> {
        let increment = json!({"op": "increment", "key": encode(&self.run.key(1, "fenced")), "delta": "1"});
        let command = transaction(&[json!({"op": "require", "lock": lock}), increment]);
        let sent = self.run.now();
        if let Outcome::Ok(done) = self.call(driver, "fenced-writes", command).await? {
            hold.note_write(sent, number_read(&done)?.context("no read")? + 1);
        }
        Ok(())
    }

    async fn call(&self, driver: &mut Driver, kind: &str, command: Value) -> anyhow::Result<Outcome<Value>> {
        let outcome = driver.call(command).await?;
        match outcome {
            Outcome::Ok(_) => self.note(driver, kind),
            Outcome::Fail => self.run.note(&format!("{}-failures", driver.language)),
            Outcome::Info => self.run.note(&format!("{}-unknown-outcomes", driver.language)),
        }
        Ok(outcome)
    }

    /// Counts a success. The part proves nothing until every language has had one.
    fn note(&self, driver: &Driver, kind: &str) {
        self.run.note(&format!("{}-{kind}", driver.language));
        let mut unproven = self.unproven.borrow_mut();
        unproven.remove(driver.language);
        if unproven.is_empty() {
            self.run.count();
        }
    }
}

fn transaction(steps: &[Value]) -> Value {
    json!({"op": "transact", "steps": steps})
}

/// The first read of a transaction, if it has one.
fn number_read(done: &Value) -> anyhow::Result<Option<i64>> {
    Ok(decode(&done["reads"][0])?
        .map(|text| text.parse::<i64>())
        .transpose()?)
}

fn put_of(value: String, outcome: &Outcome<Value>) -> Action {
    let outcome = match outcome {
        Outcome::Ok(_) => Outcome::Ok(Wrote::default()),
        Outcome::Fail => Outcome::Fail,
        Outcome::Info => Outcome::Info,
    };
    Action::Put { value, outcome }
}

fn swap_of(expect: Option<String>, value: String) -> Action {
    let outcome = Outcome::Ok(Swapped {
        succeeded: true,
        prev: None,
        version: None,
    });
    Action::Cas {
        expect,
        value,
        outcome,
    }
}
