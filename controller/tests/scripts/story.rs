//! The commands of the scripts.

use std::error::Error;
use std::fmt::Write;
use std::sync::{Arc, Weak};

use client::proto::BalancerStatus;
use controller::Controller;
use controller::config::Settings;
use godwit_control::proto::ZoneRoundTrip;
use goldenscript::{ArgumentConsumer, Context, Runner};
use humantime::parse_duration;
use placement::{
    ClusterVersion, CollectionChange, Command, HostId, LimitsChange, Origin, Proposal, ProposalKind, Reasons,
    Rules, ShardId,
};
use prost::Message;
use serde_json::{Value, from_value, json};
use storage::clock::Clock;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use crate::hosts::FakeHosts;
use crate::log::Log;
use crate::surroundings::{Archive, LocalHost, Trainer, env};
use crate::transcript::Transcript;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
type Args<'a, 'b> = &'a mut ArgumentConsumer<'b>;

/// One script. Time passes only during `run`.
pub(crate) struct Story {
    runtime: Runtime,
    cluster: Option<Cluster>,
}

struct Cluster {
    hosts: FakeHosts,
    config: Settings,
    archive: Archive,
    trainer: Trainer,
    folder: tempfile::TempDir,
    controller: Weak<Controller>,
}

impl Default for Story {
    fn default() -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        Self {
            runtime: runtime.unwrap(),
            cluster: None,
        }
    }
}

impl Runner for Story {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &Context) -> Outcome<String> {
        let mut args = command.consume_args();
        let output = self.runtime.block_on(async {
            if command.name == "cluster" {
                self.cluster = Some(Cluster::found(&mut args)?);
                return Ok(String::new());
            }
            let cluster = self.cluster.as_mut().ok_or("a script begins with `cluster`")?;
            let shown = cluster.run(&command.name, &mut args).await?;
            Outcome::Ok(cluster.hosts.transcript.take() + &shown)
        })?;
        args.reject_next()?;
        Ok(output)
    }
}

impl Cluster {
    fn found(args: Args) -> Outcome<Self> {
        let hosts = args.take_key("hosts").unwrap_or("3").parse()?;
        let shards = args.take_key("shards").unwrap_or("1").parse()?;
        let version = args.take_key("version").map(str::parse).transpose()?;
        let is_ready = args.take_key("ready") != Some("no");
        let (config, transcript) = (settings(args)?, Transcript::begin());
        let log = Log::found(
            hosts,
            shards,
            version.map_or(ClusterVersion::LATEST, ClusterVersion),
            transcript.clone(),
        );
        for shard in (1..=u64::from(shards)).map(ShardId).filter(|_| is_ready) {
            let now_ms = transcript.now_ms();
            log.apply(Command::ShardReady { shard, now_ms });
        }
        transcript.take();
        Ok(Self {
            hosts: FakeHosts {
                log: Arc::new(log),
                transcript,
                window_ms: config.profiler.window_ms,
                script: Arc::default(),
            },
            config,
            archive: Archive::default(),
            trainer: Trainer::default(),
            folder: tempfile::tempdir()?,
            controller: Weak::new(),
        })
    }

    async fn run(&mut self, name: &str, args: Args<'_, '_>) -> Outcome<String> {
        match name {
            "start" => self.start().await?,
            "depose" => self.hosts.log.end_raft_term(),
            "run" => tokio::time::sleep(parse_duration(next(args)?)?).await,
            "host" => self.script_host(args)?,
            "shard" => self.script_shard(args)?,
            "validation" => {
                let rule = args.take_key("chooses").map(|name| name.to_owned().try_into());
                *self.trainer.0.lock().unwrap() = rule.transpose()?;
            }
            "limit" => {
                let bytes = self.config.shards.bytes_max_in(&self.hosts.log.state());
                return Ok(format!("shards are split above {} MiB\n", bytes >> 20));
            }
            "join" => self.hosts.log.join(),
            "status" | "account" | "waits" | "blockers" | "windows" => return self.show(name),
            _ => drop(self.hosts.log.apply(self.entry(name, args)?)),
        }
        Ok(String::new())
    }

    async fn start(&mut self) -> Outcome {
        let transcript = self.hosts.transcript.clone();
        let controller = Controller::take_control(
            env(
                self.config.clone(),
                transcript.clone(),
                self.folder.path(),
                self.trainer.clone(),
            ),
            Box::new(self.hosts.log.lead()),
            Box::new(LocalHost::new(self.hosts.clone())),
            Box::new(self.archive.clone()),
        );
        let controller = controller.await.ok_or("control was not granted")?;
        self.controller = Arc::downgrade(&controller);
        tokio::spawn(async move {
            let term = controller.term().0;
            controller.run().await;
            transcript.note(format_args!("term {term} has ended"));
        });
        Ok(())
    }

    fn script_host(&self, args: Args) -> Outcome {
        let mut script = self.hosts.script();
        let host = script.hosts.entry(HostId(next(args)?.parse()?)).or_default();
        while let Some((key, value)) = args.next_key() {
            match key {
                "silent" => host.is_silent = value.parse()?,
                "foreign" => host.is_foreign = value.parse()?,
                "full" => host.is_full = value.parse()?,
                "delay" => host.delay = parse_duration(value)?,
                "ahead" => host.clock_ahead = parse_duration(value)?,
                "cpu_wait" => host.cpu_wait = parse_duration(value)?,
                "refuses" => host.refusal = value.to_owned(),
                "shortage" => host.shortage = value.to_owned(),
                "supports" => host.supported = Some(value.parse()?),
                "found_corrupt" => host.failed_scrubs.push(value.parse()?),
                "lacks" => host.lacks = [ShardId(value.parse()?)].into(),
                "rtt" => {
                    let (zone, time) = value.split_once('/').ok_or("expected ZONE/DURATION")?;
                    let (zone, micros) = (zone.to_owned(), parse_duration(time)?.as_micros() as u32);
                    host.round_trips = vec![ZoneRoundTrip { zone, micros }];
                }
                _ => return Err(format!("a host has no {key}").into()),
            }
        }
        Ok(())
    }

    fn script_shard(&self, args: Args) -> Outcome {
        let mut script = self.hosts.script();
        let shard = script.shards.entry(ShardId(next(args)?.parse()?)).or_default();
        while let Some((key, value)) = args.next_key() {
            match key {
                "leader" => {
                    (shard.leader, shard.elections) = (Some(HostId(value.parse()?)), shard.elections + 1)
                }
                "bytes" => shard.bytes = value.parse()?,
                "reads" => {
                    let (zone, per_s) = value.split_once('/').ok_or("expected ZONE/PER_SECOND")?;
                    shard.reads = Some((zone.into(), per_s.parse()?, Instant::now()));
                }
                _ => return Err(format!("a shard has no {key}").into()),
            }
        }
        Ok(())
    }

    fn entry(&self, name: &str, args: Args) -> Outcome<Command> {
        let (now_ms, state) = (self.hosts.transcript.now_ms(), self.hosts.log.state());
        let (origin, reason) = (Origin::Manual, "scripted".to_owned());
        Ok(match name {
            "home" | "split" => {
                let shard = state
                    .shard(ShardId(next(args)?.parse()?))
                    .ok_or("no such shard")?;
                let kind = match (name, next(args)?) {
                    ("home", host) => ProposalKind::Home {
                        to: HostId(host.parse()?),
                    },
                    (_, key) => ProposalKind::Split { at: key.into() },
                };
                Command::Propose(Proposal {
                    shard: shard.id,
                    kind,
                    basis: shard.epoch,
                    origin,
                    expires_ms: now_ms + 60_000,
                    reasons: Reasons {
                        text: reason,
                        ..Reasons::default()
                    },
                    window: state.window(),
                    now_ms,
                })
            }
            "factor" => Command::SetRules {
                rules: Rules {
                    replication_factor: next(args)?.parse()?,
                    ..state.rules().clone()
                },
                now_ms,
            },
            "stamp" => Command::Expire {
                now_ms: now_ms + parse_duration(next(args)?)?.as_millis() as u64,
            },
            "collection" => Command::ChangeCollection {
                change: CollectionChange::Create(next(args)?.to_owned()),
                now_ms,
            },
            "pause" | "resume" => {
                let change: LimitsChange = from_value(json!({ name: [next(args)?] }))?;
                Command::ChangeLimits {
                    change,
                    origin,
                    reason,
                    now_ms,
                }
            }
            _ => return Err(format!("no command {name}").into()),
        })
    }

    fn show(&self, what: &str) -> Outcome<String> {
        let mut out = String::new();
        let Some(controller) = self.controller.upgrade() else {
            return Ok("no controller\n".to_owned());
        };
        match what {
            "waits" => {
                for migration in self.hosts.log.state().active_migrations() {
                    let wait = controller.waits_for(migration.id).unwrap_or_default();
                    writeln!(out, "{} waits for {wait}", migration.id)?;
                }
            }
            "account" => {
                let status = BalancerStatus::decode(self.hosts.script().status.clone())?;
                let account = status.account.ok_or("there is no account")?;
                let (span_s, region) = (account.span_ms / 1_000, &account.one_region);
                writeln!(
                    out,
                    "over {span_s} s, against {region}; zone exposes {:?}",
                    account.zone_exposed_shards
                )?;
                for row in account.recent {
                    let [actual, one_region, zone] =
                        [row.actual_micros, row.one_region_micros, row.zone_goal_micros]
                            .map(|micros| micros as f64 / 1e3 / row.accesses as f64);
                    let (from, accesses) = (row.region, row.accesses);
                    writeln!(
                        out,
                        "{accesses} from {from:?} wait {actual:.1} ms; in one region {one_region:.1}; under zone {zone:.1}"
                    )?;
                }
            }
            "blockers" => writeln!(out, "the upgrade waits for {:?}", controller.upgrade_blockers())?,
            "windows" => {
                let kept = self.archive.0.lock().unwrap();
                writeln!(
                    out,
                    "accesses by window: {:?}",
                    Vec::from_iter(kept.iter().map(|it| it.accesses()))
                )?;
            }
            _ => {
                let status = BalancerStatus::decode(self.hosts.script().status.clone())?;
                writeln!(
                    out,
                    "{} with {}: {}",
                    status.policy, status.forecaster, status.reason
                )?;
                for trip in status.round_trips {
                    writeln!(out, "{} to {}: {} us", trip.from, trip.to, trip.micros)?;
                }
                for row in status.backlog {
                    writeln!(out, "backlog of {}: {} moves", row.origin, row.moves)?;
                }
                if status.cpu_wait_micros > 0 {
                    writeln!(out, "work waits {} us for a CPU", status.cpu_wait_micros)?;
                }
            }
        }
        Ok(out)
    }
}

fn next<'a>(args: Args<'_, 'a>) -> Outcome<&'a str> {
    Ok(args.next_pos().ok_or("an argument is missing")?)
}

/// The defaults, with each remaining `SECTION.SETTING=VALUE`.
fn settings(args: Args) -> Outcome<Settings> {
    let mut sections = json!({ "balancer": {}, "profiler": {}, "shards": {} });
    while let Some((key, value)) = args.next_key() {
        let (section, setting) = key.split_once('.').ok_or("expected SECTION.SETTING")?;
        let section = sections.get_mut(section).ok_or("no such section")?;
        section[setting] = serde_json::from_str(value).unwrap_or_else(|_| Value::from(value));
    }
    Ok(Settings {
        balancer: from_value(sections["balancer"].take())?,
        profiler: from_value(sections["profiler"].take())?,
        shards: from_value(sections["shards"].take())?,
        emulated_rtt_matrix: None,
    })
}
