//! `godwit admin health`: probes every host directly, whatever the controller believes about it.

use std::time::Instant;

use client::proto::{AlarmScope, UsageReply};
use client::{AdminError, Alarms};
use futures_util::future::join_all;
use serde::Serialize;
use serde_json::json;

use super::alarms::{SUMMARY_ROWS, alarms_text};
use crate::calls::probe;
use crate::commands::admin::command::Operator;
use crate::commands::admin::documents;
use crate::commands::admin::listing::Report;
use crate::output::notice;
use crate::text::{self, escaped, numbers, words};
use crate::{Exit, VerbError};

#[derive(Default, Serialize)]
struct Health {
    host_id: Option<u64>,
    address: String,
    healthy: bool,
    version: Option<String>,
    took_ms: u64,
    problems: Vec<String>,
    #[serde(skip)]
    usage: UsageReply,
}

impl Operator<'_> {
    pub(crate) async fn health(&self) -> Report {
        let members = self.members().await;
        let is_complete = members.iter().all(|(id, _)| id.is_some());
        let hosts = join_all(members.into_iter().map(|(id, address)| self.probe(id, address))).await;
        let alarms = Alarms::merge(hosts.iter().map(|host| &host.usage));
        let lacks_shards = is_complete && probe::lacks_shards(self.connect).await;
        if lacks_shards {
            notice(VerbError::NoShardsYet);
        }
        let healthy =
            is_complete && !lacks_shards && alarms.listed.is_empty() && hosts.iter().all(|host| host.healthy);
        let columns = [
            numbers("host"),
            words("address"),
            words("health"),
            words("version"),
            numbers("took"),
            words("problems"),
        ];
        let rows = hosts.iter().map(|host| {
            [
                text::id(host.host_id.unwrap_or_default()),
                escaped(host.address.as_bytes()),
                if host.healthy { "healthy" } else { "unhealthy" }.to_owned(),
                escaped(host.version.as_deref().unwrap_or_default().as_bytes()),
                format!("{} ms", host.took_ms),
                escaped(host.problems.join("; ").as_bytes()),
            ]
        });
        let listed = documents::each(&alarms.listed, documents::alarm);
        Report {
            text: format!(
                "{}\n\n{}",
                text::table(columns, rows),
                alarms_text(&alarms, SUMMARY_ROWS)
            ),
            document: json!({ "healthy": healthy, "hosts": hosts, "alarms": listed }),
            exit: if healthy { Exit::Ok } else { Exit::Unsound },
        }
    }

    /// The ids and addresses of all hosts, or the addresses of `--connect` if the cluster cannot list them.
    pub(super) async fn members(&self) -> Vec<(Option<u64>, String)> {
        match self.calls.hosts().await {
            Ok(reply) => reply
                .hosts
                .into_iter()
                .map(|host| (Some(host.host_id), host.address))
                .collect(),
            Err(error) => {
                notice(format!(
                    "cannot list the hosts ({}); using those of --connect",
                    probe::cause(error)
                ));
                self.connect
                    .connect
                    .iter()
                    .map(|address| (None, address.clone()))
                    .collect()
            }
        }
    }

    async fn probe(&self, host_id: Option<u64>, address: String) -> Health {
        let started = Instant::now();
        let mut health = Health {
            host_id,
            address: address.clone(),
            ..Health::default()
        };
        if let Err(error) = probe::unless_hung(&self.calls, &address, self.check(&mut health)).await {
            let cause = probe::cause(error);
            health
                .problems
                .push(text::without_address(&cause, &address).to_owned());
        }
        health.healthy = health.problems.is_empty();
        health.took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        health
    }

    async fn check(&self, health: &mut Health) -> Result<(), AdminError> {
        let status = probe::status_of(&self.calls, &health.address).await?;
        health.version = Some(status.version);
        if health.host_id.is_some_and(|id| id != status.host_id) {
            health
                .problems
                .push("another host answers at this address".to_owned());
        }
        let failed = self.calls.health_of(&health.address).await?.failed;
        health
            .problems
            .extend(failed.into_iter().map(|check| check.detail));
        health.usage = self.calls.usage_of(&health.address).await?;
        let alarms = health.usage.alarms.iter();
        let alarms = alarms.filter(|alarm| alarm.scope() == AlarmScope::Host);
        health
            .problems
            .extend(alarms.map(|alarm| format!("alarm {} for host {}", alarm.kind, alarm.host_id)));
        Ok(())
    }
}
