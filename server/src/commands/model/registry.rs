//! `godwit model list`, `keep`, `activate` and `rollback`: the models of a cluster.

use std::io::Write;
use std::path::Path;

use client::AdminClient;
use client::proto::change_model_request::Change;
use client::proto::{ChangeModelRequest, KeptModel, ModelsReply, NewModel};
use controller::config::PolicyName;
use placement::MODEL_BYTES_MAX;
use serde_json::{Value, json};

use super::flags::{ClusterModelVerb, ModelListArgs};
use crate::calls::connect::{self, failed};
use crate::cli::ConnectArgs;
use crate::output::notice;
use crate::text::{self, escaped, numbers, utc, words};
use crate::{Exit, VerbError};

const LOOK: &str = "godwit model list";
const MINUTE_MS: u64 = 60_000;

/// Runs a verb that asks a cluster, and lists the models afterwards.
///
/// # Errors
/// When no host answers, a file cannot be read, or the change is refused.
pub async fn models(
    connect: &ConnectArgs,
    verb: &ClusterModelVerb<'_>,
    out: &mut dyn Write,
) -> Result<Exit, VerbError> {
    let calls = match verb {
        ClusterModelVerb::List(_) => connect::operator_for_display(connect).await?,
        _ => connect::responsive_operator(connect).await?,
    };
    let listing = match verb {
        ClusterModelVerb::List(args) => *args,
        ClusterModelVerb::Keep(args) => {
            let file = read(&args.model)?;
            let calls = connect::operator_for_upload(connect, file.len()).await?;
            let keep = Change::Keep(NewModel {
                file: file.into(),
                activate: args.activate,
            });
            change(&calls, connect, keep, &args.reason).await?;
            &ModelListArgs { json: args.json }
        }
        ClusterModelVerb::Activate(args) => {
            change(
                &calls,
                connect,
                Change::Activate(args.model.clone()),
                &args.reason,
            )
            .await?;
            &ModelListArgs { json: args.json }
        }
        ClusterModelVerb::Rollback(args) => {
            change(&calls, connect, Change::Rollback(true), &args.reason).await?;
            &ModelListArgs { json: args.json }
        }
    };
    let told = calls.models("").await.map_err(failed(connect, LOOK))?;
    if !told.active.is_empty() {
        warn_if_unused(&calls).await;
    }
    match listing.json {
        true => writeln!(out, "{:#}", document(&told))?,
        false => writeln!(out, "{}", listed(&told))?,
    }
    Ok(Exit::Ok)
}

/// An active model forecasts only under the policy that uses models.
async fn warn_if_unused(calls: &AdminClient) {
    let Some(balancer) = calls.status().await.ok().and_then(|status| status.balancer) else {
        return;
    };
    let needed = PolicyName::BurnModel.as_str();
    match balancer.policy.as_str() {
        "" => notice(format!("the active model is not in use: {}", balancer.reason)),
        policy if policy != needed => notice(format!(
            "the policy {policy} uses no model; set balancer.policy = \"{needed}\" on every host"
        )),
        _ => {}
    }
}

async fn change(
    calls: &AdminClient,
    connect: &ConnectArgs,
    change: Change,
    reason: &str,
) -> Result<(), VerbError> {
    let request = ChangeModelRequest {
        change: Some(change),
        reason: reason.to_owned(),
    };
    let reply = calls.change_model(request).await.map_err(failed(connect, LOOK))?;
    VerbError::check_refusal(reply.refused)
}

fn read(path: &Path) -> Result<Vec<u8>, VerbError> {
    let file = crate::input::read_at_most(path, MODEL_BYTES_MAX).map_err(VerbError::in_file(path))?;
    file.ok_or_else(|| VerbError::Document {
        path: path.to_owned(),
        reason: format!("a model can have at most {MODEL_BYTES_MAX} bytes"),
    })
}

fn listed(told: &ModelsReply) -> String {
    if told.models.is_empty() {
        return "no models are registered".to_owned();
    }
    let columns = [
        words("model"),
        words("state"),
        words("trained on"),
        numbers("window (min)"),
        numbers("log loss"),
        numbers("baseline log loss"),
        numbers("calibration error"),
        words("registered"),
        words("by"),
        words("reason"),
    ];
    text::table(columns, told.models.iter().map(|model| row(told, model)))
}

fn row(told: &ModelsReply, model: &KeptModel) -> [String; 10] {
    let millionths = |value: u64| format!("{:.4}", value as f64 / 1e6);
    [
        escaped(model.version.as_bytes()),
        state(told, model).to_owned(),
        format!("{} to {}", utc(model.from_ms), utc(model.to_ms)),
        format!("{:.1}", model.window_ms as f64 / MINUTE_MS as f64),
        millionths(model.nll_micronats),
        millionths(model.ewma_nll_micronats),
        millionths(model.ece_ppm.into()),
        utc(model.kept_ms),
        model.origin.clone(),
        escaped(model.reason.as_bytes()),
    ]
}

fn state(told: &ModelsReply, model: &KeptModel) -> &'static str {
    match &model.version {
        version if *version == told.active => "active",
        version if *version == told.next_rollback => "rollback",
        _ => "kept",
    }
}

fn document(told: &ModelsReply) -> Value {
    let model = |model: &KeptModel| {
        json!({
            "version": model.version,
            "state": state(told, model),
            "from_ms": model.from_ms,
            "to_ms": model.to_ms,
            "window_ms": model.window_ms,
            "nll": model.nll_micronats as f64 / 1e6,
            "ewma_nll": model.ewma_nll_micronats as f64 / 1e6,
            "ece_ppm": model.ece_ppm,
            "kept_ms": model.kept_ms,
            "origin": model.origin,
            "reason": model.reason,
        })
    };
    Value::from(told.models.iter().map(model).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn models_are_listed_with_what_they_are_for() {
        let model = |version: &str| KeptModel {
            version: version.to_owned(),
            window_ms: 300_000,
            nll_micronats: 912_300,
            origin: "model".into(),
            ..KeptModel::default()
        };
        let told = ModelsReply {
            models: vec![model("burn-1"), model("burn-2"), model("burn-3")],
            active: "burn-2".into(),
            next_rollback: "burn-1".into(),
        };
        let shown = listed(&told);
        for part in ["burn-2", "active", "rollback", "kept", "0.9123", "5.0"] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        assert_eq!(document(&told)[1]["state"], "active");
        assert_eq!(listed(&ModelsReply::default()), "no models are registered");
    }
}
