//! Models, between the placement log's words and the protocol's.

use std::path::Path;

use client::proto::change_model_request::Change;
use client::proto::{ChangeModelRequest, KeptModel, ModelsReply, ModelsRequest, NewModel};
use controller::record_of;
use ml::TrainedModel;
use placement::{ModelChange, ModelRecord, Placement};

/// The models, and which is active.
pub(in crate::service) fn told(state: &Placement, request: &ModelsRequest) -> ModelsReply {
    let models = state.models();
    let kept = models.kept().values().map(|kept| {
        let record = &kept.record;
        let is_wanted = record.version == request.with_file;
        KeptModel {
            version: record.version.clone(),
            from_ms: record.from_ms,
            to_ms: record.to_ms,
            window_ms: record.window_ms,
            nll_micronats: record.nll_micronats,
            ewma_nll_micronats: record.ewma_nll_micronats,
            ece_ppm: record.ece_ppm,
            kept_ms: kept.kept_ms,
            origin: kept.origin.as_str().to_owned(),
            reason: kept.reason.clone(),
            file: if is_wanted {
                record.file.clone().into()
            } else {
                Default::default()
            },
        }
    });
    let active = models.active().map(|active| active.record.version.clone());
    ModelsReply {
        models: kept.collect(),
        active: active.unwrap_or_default(),
        next_rollback: models.next_rollback().unwrap_or_default().to_owned(),
    }
}

/// What an operator asks to change, with the version that it is about, or what is wrong with it.
pub(in crate::service) fn change(request: &ChangeModelRequest) -> Result<(ModelChange, String), String> {
    match &request.change {
        Some(Change::Keep(NewModel { file, activate })) => {
            let text = String::from_utf8(file.to_vec()).map_err(|_| "a model is a text file")?;
            let model = TrainedModel::from_bytes(text.as_bytes(), Path::new("the model that was sent"));
            let model = model.map_err(|e| e.to_string())?;
            let change = ModelChange::Keep {
                record: Box::new(record_of(&model, text)),
                activate: *activate,
            };
            Ok((change, model.version()))
        }
        Some(Change::Activate(version)) => Ok((
            ModelChange::Activate {
                version: version.clone(),
            },
            version.clone(),
        )),
        Some(Change::Rollback(true)) => Ok((ModelChange::Rollback, String::new())),
        Some(Change::Rollback(false)) | None => Err("no change was named".to_owned()),
    }
}

/// Why the model that would forecast after a change cannot, where hosts count in windows of `window_ms`.
pub(in crate::service) fn misfit(state: &Placement, change: &ModelChange, window_ms: u64) -> Option<String> {
    let models = state.models();
    let kept = |version: &str| Some(&models.kept().get(version)?.record);
    let next: &ModelRecord = match change {
        ModelChange::Keep { activate: false, .. } => return None,
        ModelChange::Keep { record, .. } => record,
        ModelChange::Activate { version } => kept(version)?,
        ModelChange::Rollback => kept(models.next_rollback()?)?,
    };
    (next.window_ms != window_ms).then(|| {
        format!(
            "{} forecasts windows of {} ms, and the hosts' are of {window_ms} (profiler.window_ms); \
             train one with `godwit model train --window-ms {window_ms}`",
            next.version, next.window_ms
        )
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use placement::{Bootstrap, Command, Limits, NewHost, Origin, Partition, Region, Rules, Zone};

    use super::*;

    fn keep(version: &str, window_ms: u64, activate: bool) -> ModelChange {
        let record = Box::new(ModelRecord {
            version: version.to_owned(),
            from_ms: 0,
            to_ms: 1,
            window_ms,
            nll_micronats: 0,
            ewma_nll_micronats: 0,
            ece_ppm: 0,
            file: String::new(),
        });
        ModelChange::Keep { record, activate }
    }

    /// A cluster that forecast with a model of an hour before it did with one of a minute.
    fn with_models() -> Placement {
        let begin = Command::Bootstrap(Bootstrap {
            cluster_id: "test".to_owned(),
            host: NewHost {
                address: "host:1".to_owned(),
                zone: Zone::from("z"),
                region: Region::from("r"),
                capacity_bytes: 1,
                token: "token".to_owned(),
            },
            rules: Rules::default(),
            limits: Limits::default(),
            partition: Partition::Count(1),
            hosts_before_create: 3,
            shard_limits: BTreeMap::new(),
            now_ms: 1,
        });
        let active = |(version, window_ms)| Command::ChangeModel {
            change: keep(version, window_ms, true),
            origin: Origin::Manual,
            reason: String::new(),
            now_ms: 1,
        };
        let kept = [("hour", 3_600_000), ("minute", 60_000)].map(active);
        let mut state = Placement::default();
        for (index, command) in (1..).zip(std::iter::once(begin).chain(kept)) {
            state.apply(index, command).into_result().unwrap();
        }
        state
    }

    #[test]
    fn a_model_for_other_windows_is_kept_but_does_not_forecast() {
        let state = with_models();
        let activate = |version: &str| ModelChange::Activate {
            version: version.to_owned(),
        };
        let misfit = |change: ModelChange| misfit(&state, &change, 60_000);
        for fine in [
            keep("new", 3_600_000, false),
            keep("new", 60_000, true),
            activate("minute"),
            // The log refuses it.
            activate("unknown"),
        ] {
            assert_eq!(misfit(fine), None);
        }
        for other in [
            keep("new", 3_600_000, true),
            activate("hour"),
            ModelChange::Rollback,
        ] {
            let refused = misfit(other).unwrap();
            assert!(refused.contains("model train --window-ms 60000"), "{refused}");
        }
    }

    #[test]
    fn what_is_no_model_is_refused() {
        let asked = |change| ChangeModelRequest {
            change,
            reason: String::new(),
        };
        let keep = |file: &[u8]| {
            let file = file.to_vec().into();
            Some(Change::Keep(NewModel { file, activate: true }))
        };
        for nonsense in [
            None,
            Some(Change::Rollback(false)),
            keep(b"weights"),
            keep(&[0xff]),
        ] {
            assert!(change(&asked(nonsense)).is_err());
        }
        let activate = change(&asked(Some(Change::Activate("burn-1".into()))));
        assert_eq!(activate.map(|(_, version)| version), Ok("burn-1".to_owned()));
        assert_eq!(
            change(&asked(Some(Change::Rollback(true)))).map(|(change, _)| change),
            Ok(ModelChange::Rollback)
        );
    }
}
