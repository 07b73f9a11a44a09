//! `godwit admin support-bundle`: the state of a cluster in one JSON file that is safe to share.
//!
//! Keys appear in shard bounds, prefix rules and free text, so text is redacted unless its field is known
//! to be harmless. A call that fails is recorded, since a bundle is needed most when the cluster is broken.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use client::AdminError;
use client::proto::{HistoryRequest, MigrationsRequest, ShardsRequest};
use futures_util::future::join_all;
use serde_json::{Value, json};
use storage::clock::Clock;

use crate::calls::probe;
use crate::commands::admin::command::Operator;
use crate::commands::admin::documents::{self, each};
use crate::commands::admin::listing::{Listing, Report};
use crate::commands::serve::SystemClock;
use crate::{Exit, VerbError, text};

const EVENTS_MAX: u32 = 5_000;

/// The fields whose text is kept.
const HARMLESS: &[&str] = &[
    "address",
    "admission",
    "cluster_id",
    "error",
    "failed_checks",
    "forecaster",
    "from",
    "home_region",
    "kind",
    "metrics",
    "model",
    "origin",
    "paused",
    "policy",
    "reads",
    "region",
    "regions",
    "role",
    "shadow",
    "state",
    "survive",
    "to",
    "version",
    "what",
    "zone",
];

impl Operator<'_> {
    pub(crate) async fn support_bundle(&self, path: &Path) -> Result<Report, VerbError> {
        self.calls.status().await.map_err(self.failed())?;
        let mut file = File::create_new(path).map_err(VerbError::in_file(path))?;
        let members = self.members().await;
        let hosts = members.iter().map(|(id, address)| async move {
            let mut host =
                section(probe::unless_hung(&self.calls, address, Box::pin(self.host_section(address))).await);
            host["host_id"] = json!(id);
            host["address"] = json!(address);
            host
        });
        let (cluster, hosts) = tokio::join!(Box::pin(self.cluster_section()), join_all(hosts));
        let answered = hosts.iter().filter(|host| host.get("error").is_none()).count();
        let mut bundle = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "created_ms": SystemClock.now_ms(),
            "cluster": cluster,
            "hosts": hosts,
        });
        redact("", &mut bundle);
        file.write_all(format!("{bundle:#}\n").as_bytes())
            .map_err(VerbError::in_file(path))?;
        let name = path.to_string_lossy();
        let all = text::counted(members.len() as u64, "host");
        Ok(Report {
            text: format!(
                "wrote {}; {answered} of {all} answered",
                text::escaped(name.as_bytes())
            ),
            document: json!({ "file": name, "hosts": members.len(), "hosts_answered": answered }),
            exit: Exit::Ok,
        })
    }

    async fn cluster_section(&self) -> Value {
        let migrations = MigrationsRequest {
            include_ended: true,
            limit: EVENTS_MAX,
        };
        let history = HistoryRequest {
            limit: EVENTS_MAX,
            ..HistoryRequest::default()
        };
        let (hosts, shards, migrations, history, limits, rules, trust) = tokio::join!(
            self.calls.hosts_and_decommissioned(),
            self.calls.shards(ShardsRequest::default()),
            self.calls.migrations(migrations),
            self.calls.history(history),
            self.calls.limits(),
            self.calls.rules(),
            self.calls.trust(EVENTS_MAX),
        );
        let listed = |reply: Result<Listing, _>| section(reply.map(|listing| listing.document()));
        json!({
            "cluster_version": rules.as_ref().ok().map(|rules| rules.cluster_version),
            "hosts": section(hosts.map(|reply| each(&reply.hosts, documents::host))),
            "shards": section(shards.map(|reply| each(&reply.shards, documents::shard))),
            "migrations": section(migrations.map(|reply| each(&reply.migrations, documents::migration))),
            "history": listed(history.map(Listing::History)),
            "limits": listed(limits.map(Listing::AllLimits)),
            "rules": listed(rules.map(Listing::Rules)),
            "trust": listed(trust.map(Listing::Trust)),
        })
    }

    async fn host_section(&self, address: &str) -> Result<Value, AdminError> {
        let status = probe::status_of(&self.calls, address).await?;
        let (usage, replicas, health, diagnostics) = tokio::join!(
            self.calls.usage_of(address),
            self.calls.replica_ends_of(address, 0),
            self.calls.health_of(address),
            self.calls.diagnostics_of(address),
        );
        let failed = health.map(|reply| each(&reply.failed, |check| json!(check.name)));
        let diagnostics = diagnostics.map(|reply| {
            let settings = serde_json::from_str::<Value>(&reply.settings).ok();
            let metrics = Vec::from_iter(reply.metrics.lines().filter(|line| !line.starts_with('#')));
            json!({ "settings": settings, "metrics": metrics })
        });
        Ok(json!({
            "status": Listing::Status(status, None).document(),
            "usage": section(usage.map(|reply| documents::usage_of(&reply))),
            "replicas": section(replicas.map(|reply| each(&reply.replicas, documents::replica_state))),
            "failed_checks": section(failed),
            "diagnostics": section(diagnostics),
        }))
    }
}

fn section(reply: Result<impl Into<Value>, AdminError>) -> Value {
    reply.map_or_else(|error| json!({ "error": probe::cause(error) }), Into::into)
}

fn redact(field: &str, value: &mut Value) {
    match value {
        Value::String(text) if !text.is_empty() && !HARMLESS.contains(&field) => {
            "(redacted)".clone_into(text)
        }
        Value::Array(items) => items.iter_mut().for_each(|item| redact(field, item)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| redact(name, value)),
        _ => {}
    }
}
