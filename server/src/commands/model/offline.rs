//! `godwit model`: trains, judges and shows models, from logs or from windows that were kept. No cluster is asked.

use std::io::{self, Write};
use std::path::Path;

use controller::config::ProfilerConfig;
use godwit_training::{
    RangeTraining, Recipe, TrainingError, TrainingLog, TrainingLogError, fit, read_zones, report, voters,
};
use ml::{
    Contestant, GateChoice, GateReport, KeyRanges, ModelFileError, TrainConfig, TrainedModel, WindowLength,
};
use serde_json::{Value, json};

use super::flags::{ModelArgs, ModelEvalArgs, ModelLogArgs, ModelStatusArgs, ModelTrainArgs, ModelVerb};
use crate::Exit;
use crate::commands::init::command::{SplitFileError, read_split_keys};
use crate::text::{self, numbers, words};

const MINUTE_MS: u64 = 60_000;

/// Why there is no model, or none that may serve.
#[derive(Debug, thiserror::Error)]
pub enum ModelError {
    /// A model cannot be read or written.
    #[error(transparent)]
    Model(#[from] ModelFileError),
    /// The model to compare with cannot be read.
    #[error("--active: {0}. Leave the flag out for a first model")]
    Active(#[source] ModelFileError),
    /// The model could not be saved after training.
    #[error("--out: there is no directory {}", .0.display())]
    NoDirectory(std::path::PathBuf),
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] TrainingLogError),
    /// The verb is one of [`super::models`].
    #[error("this subcommand needs a cluster")]
    AsksCluster,
    /// The model cannot be trained or judged.
    #[error(transparent)]
    Training(#[from] TrainingError),
    /// The split keys make no sense.
    #[error("{}: {source}", path.display())]
    SplitKeys {
        /// The file.
        path: std::path::PathBuf,
        /// Where and how.
        source: SplitFileError,
    },
    /// Neither logs nor windows were named.
    #[error("use either --trace with --zones and --split-at, or --windows with --rtt")]
    NoSource,
    /// The model is worse than something that is to be had without it.
    #[error("{model} failed validation; these policies cost less: {}", better.join(", "))]
    Refused {
        /// Its version.
        model: String,
        /// What is better.
        better: Vec<String>,
    },
    /// The answer cannot be printed.
    #[error("the answer cannot be printed: {0}")]
    Print(#[from] io::Error),
}

/// Runs a verb of `godwit model`.
///
/// # Errors
/// When a file cannot be used, or the model does not pass.
pub fn model(args: &ModelArgs, out: &mut dyn Write) -> Result<Exit, ModelError> {
    match &args.verb {
        ModelVerb::Train(args) => trained(args, out),
        ModelVerb::Eval(args) => judged(args, out),
        ModelVerb::Status(args) => status(args, out),
        ModelVerb::List(_) | ModelVerb::Keep(_) | ModelVerb::Activate(_) | ModelVerb::Rollback(_) => {
            Err(ModelError::AsksCluster)
        }
    }
}

fn trained(args: &ModelTrainArgs, out: &mut dyn Write) -> Result<Exit, ModelError> {
    let active = active_model(&args.log)?;
    if let Some(directory) = args
        .out
        .parent()
        .filter(|parent| !Path::new(".").join(parent).is_dir())
    {
        return Err(ModelError::NoDirectory(directory.to_owned()));
    }
    // Hosts let no model serve that is for other windows than theirs.
    let of_hosts = WindowLength::from_ms(ProfilerConfig::default().window_ms);
    let log = open(&args.log, of_hosts)?;
    let (active, recipe) = (active.as_ref(), &training_recipe(args));
    let (model, report) = match args.ranges.as_ref().zip(args.advice.as_ref()) {
        Some((query, advice)) => RangeTraining { recipe, active, log }.run(query, advice)?,
        None => {
            let (model, voters) = fit(&log, recipe)?;
            let report = report(&model, active, &log, &voters, recipe)?;
            (model, report)
        }
    };
    if report.passes() {
        model.save(&args.out)?;
    }
    print(&model, &report, args.log.json, out)?;
    verdict(&model, report)
}

fn judged(args: &ModelEvalArgs, out: &mut dyn Write) -> Result<Exit, ModelError> {
    let active = active_model(&args.log)?;
    let model = TrainedModel::load(&args.model)?;
    let log = open(&args.log, WindowLength::from_ms(model.span().window_ms))?;
    let recipe = &judging_recipe(&args.log);
    let voters = voters(&log, recipe, |_| ())?;
    let report = report(&model, active.as_ref(), &log, &voters, recipe)?;
    print(&model, &report, args.log.json, out)?;
    verdict(&model, report)
}

fn active_model(args: &ModelLogArgs) -> Result<Option<TrainedModel>, ModelError> {
    args.active
        .as_deref()
        .map(TrainedModel::load)
        .transpose()
        .map_err(ModelError::Active)
}

fn judging_recipe(args: &ModelLogArgs) -> Recipe {
    Recipe {
        voters: args.voters as usize,
        move_cost_micros: args.move_cost_us,
        ..Recipe::default()
    }
}

fn training_recipe(args: &ModelTrainArgs) -> Recipe {
    let train = TrainConfig {
        seed: args.seed,
        epochs: args.epochs as usize,
        samples_max: args.samples_max as usize,
        ..TrainConfig::default()
    };
    Recipe {
        train,
        ..judging_recipe(&args.log)
    }
}

/// Its windows are `usual` where the arguments do not say how long.
fn open(args: &ModelLogArgs, usual: WindowLength) -> Result<TrainingLog, ModelError> {
    let minutes_ms = args.window_min.map(|minutes| minutes * MINUTE_MS);
    let length = args.window_ms.or(minutes_ms).map_or(usual, WindowLength::from_ms);
    let options = args.input.options();
    let log = match (&args.windows, &args.rtt, &args.zones, &args.split_at) {
        (Some(windows), Some(rtt), ..) => TrainingLog::collected(windows, rtt, length, options)?,
        (_, _, Some(zones), Some(split_at)) => {
            let zones = read_zones(zones, &options)?;
            let splits = read_split_keys(split_at).map_err(|source| ModelError::SplitKeys {
                path: split_at.clone(),
                source,
            })?;
            let ranges = KeyRanges::new(splits.iter().map(|key| key.to_vec()).collect());
            TrainingLog::logged(&args.trace, zones, ranges, length, options)?
        }
        _ => return Err(ModelError::NoSource),
    };
    Ok(log.holding_out(args.held_part))
}

fn verdict(model: &TrainedModel, report: GateReport) -> Result<Exit, ModelError> {
    match report.passes() {
        true => Ok(Exit::Ok),
        false => Err(ModelError::Refused {
            model: model.version(),
            better: report.better,
        }),
    }
}

fn status(args: &ModelStatusArgs, out: &mut dyn Write) -> Result<Exit, ModelError> {
    let models: Vec<TrainedModel> = args
        .models
        .iter()
        .map(|path| TrainedModel::load(path))
        .collect::<Result<_, _>>()?;
    let listed = models.iter().zip(&args.models);
    let printed = match args.json {
        true => format!(
            "{:#}",
            Value::from(
                listed
                    .map(|(model, path)| document(model, path))
                    .collect::<Vec<_>>()
            )
        ),
        false => text::table(
            [
                words("model"),
                words("trained on"),
                numbers("window min"),
                numbers("windows ahead"),
                numbers("seed"),
                numbers("samples"),
                numbers("log loss"),
                numbers("ewma log loss"),
                numbers("calibration error"),
            ],
            listed.map(|(model, _)| row(model)),
        ),
    };
    writeln!(out, "{printed}")?;
    Ok(Exit::Ok)
}

fn row(model: &TrainedModel) -> [String; 9] {
    let (span, metrics) = (model.span(), model.metrics());
    [
        model.version(),
        format!("{} to {}", text::utc(span.from_ms), text::utc(span.to_ms)),
        (span.window_ms / MINUTE_MS).to_string(),
        span.horizon_windows.to_string(),
        span.seed.to_string(),
        metrics.samples.to_string(),
        format!("{:.4}", metrics.nll),
        format!("{:.4}", metrics.ewma_nll),
        format!("{:.4}", metrics.ece),
    ]
}

fn document(model: &TrainedModel, path: &Path) -> Value {
    json!({
        "file": path.display().to_string(),
        "model": model.version(),
        "span": model.span(),
        "metrics": model.metrics(),
    })
}

fn print(model: &TrainedModel, report: &GateReport, json: bool, out: &mut dyn Write) -> io::Result<()> {
    if json {
        let document = json!({
            "model": model.version(),
            "passes": report.passes(),
            "report": report,
            "span": model.span(),
            "metrics": model.metrics(),
        });
        return writeln!(out, "{document:#}");
    }
    let contestants = std::iter::once(&report.challenger)
        .chain(&report.active)
        .chain(&report.rules);
    let columns = [
        words("policy"),
        numbers("ms with moves"),
        numbers("mean rtt ms"),
        numbers("local"),
        numbers("moves"),
    ];
    writeln!(out, "{}", text::table(columns, contestants.map(contestant)))?;
    if let Some(active) = &report.left_out {
        writeln!(
            out,
            "\nThe active model {active} is not compared: it was trained on some validation windows"
        )?;
    }
    writeln!(
        out,
        "\n{}, trained on {} samples, log loss {:.4} (moving average {:.4}), calibration error {:.4}\n\
         {} held-out accesses: {}",
        model.version(),
        model.metrics().samples,
        model.metrics().nll,
        model.metrics().ewma_nll,
        model.metrics().ece,
        report.accesses,
        match report.choice {
            GateChoice::Challenger => "validation passed".to_owned(),
            GateChoice::Active => "validation failed; a cluster would keep its active model".to_owned(),
            GateChoice::Rule(rule) =>
                format!("validation failed; a cluster would use the simple policy \"{rule}\""),
        }
    )
}

fn contestant(contestant: &Contestant) -> [String; 5] {
    [
        contestant.name.clone(),
        format!("{:.3}", contestant.cost_micros / 1e3),
        format!("{:.3}", contestant.mean_rtt_micros / 1e3),
        format!("{:.1} %", 100.0 * contestant.local_access_ratio),
        contestant.home_moves.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    const HEADER: &str = "timestamp_ms,user_id,data_id,origin,op,size\n";
    const HOUR_MS: u64 = 3_600_000;
    const DAYS: u64 = 40;

    struct Folder(tempfile::TempDir);

    impl Folder {
        /// Two shards for forty days; `origin` says from where a shard is accessed in an hour.
        fn new(origin: impl Fn(u64, u64) -> usize) -> Self {
            let folder = Self(tempfile::tempdir().unwrap());
            let line = |hour: u64, minute: u64, shard: u64| {
                let key = ["a", "m"][shard as usize];
                let origin = ["east", "west"][origin(hour, shard)];
                format!("{},u,{key},{origin},get,1\n", hour * HOUR_MS + 60_000 * minute)
            };
            let of_hour = |hour: u64| (0..8).map(move |at| (hour, 5 * at, at % 2));
            let lines: String = (0..DAYS * 24)
                .flat_map(of_hour)
                .map(|(hour, minute, shard)| line(hour, minute, shard))
                .collect();
            std::fs::write(folder.path("log.csv"), format!("{HEADER}{lines}")).unwrap();
            std::fs::write(folder.path("keys"), "m\n").unwrap();
            let zones = "origin,zone,region,lat,lon\neast,e,us,40,-74\nwest,w,us,37,-122\n";
            std::fs::write(folder.path("zones.csv"), zones).unwrap();
            folder
        }

        fn path(&self, name: &str) -> String {
            self.0.path().join(name).to_string_lossy().into_owned()
        }

        fn run(&self, line: &[&str]) -> Result<String, String> {
            let files = [self.path("log.csv"), self.path("zones.csv"), self.path("keys")];
            let log = [
                "--trace",
                &files[0],
                "--zones",
                &files[1],
                "--split-at",
                &files[2],
            ];
            let log: &[&str] = if line[0] == "status" { &[] } else { &log };
            let line = [&["godwit", "model"], line, log].concat();
            let Command::Model(args) = Cli::try_parse_from(line).unwrap().command else {
                panic!("another verb");
            };
            let mut out = Vec::new();
            match model(&args, &mut out) {
                Ok(_) => Ok(String::from_utf8(out).unwrap()),
                Err(error) => Err(error.to_string()),
            }
        }
    }

    #[test]
    fn a_model_that_no_rule_beats_is_kept_and_can_be_looked_at_and_judged() {
        // Half a day here and half a day there.
        let folder = Folder::new(|hour, shard| ((hour % 24 / 12 + shard) % 2) as usize);
        let model = folder.path("model");
        let printed = folder.run(&["train", "--out", &model, "--window-min", "60"]);
        let printed = printed.unwrap();
        assert!(printed.contains("validation passed"), "{printed}");
        let listed = folder.run(&["status", &model, "--json"]).unwrap();
        let listed: Value = serde_json::from_str(&listed).unwrap();
        assert_eq!(listed[0]["span"]["window_ms"], 3_600_000);
        let version = listed[0]["model"].as_str().unwrap();
        let judged = folder
            .run(&["eval", &model, "--active", &model, "--json"])
            .unwrap();
        let judged: Value = serde_json::from_str(&judged).unwrap();
        assert_eq!(
            (judged["model"].as_str(), judged["passes"].as_bool()),
            (Some(version), Some(true))
        );
        assert!(folder.run(&["status", &model]).unwrap().contains(version));
        let leaks = folder.run(&["eval", &model, "--held-part", "5"]).unwrap_err();
        assert!(
            leaks.contains("was trained on some of the validation windows"),
            "{leaks}"
        );
        // Where nothing is said, a new model is for the windows that hosts have by default.
        let other = folder.path("other");
        let misfit = folder.run(&["train", "--out", &other, "--active", &model, "--epochs", "1"]);
        let misfit = misfit.unwrap_err();
        assert!(misfit.contains("and these are of 300000 ms"), "{misfit}");
    }

    #[test]
    fn a_model_that_a_rule_beats_is_refused_and_not_kept() {
        // In the last tenth the rhythm is turned round: the model goes by it, and where a shard was last is all there is to know.
        let held = DAYS * 24 * 9 / 10;
        let folder = Folder::new(|hour, shard| match hour < held {
            true => ((hour % 24 / 12 + shard) % 2) as usize,
            false => 1 - ((hour % 24 / 12 + shard) % 2) as usize,
        });
        let model = folder.path("model");
        let refused = folder.run(&["train", "--out", &model, "--window-min", "60"]);
        let refused = refused.unwrap_err();
        assert!(
            refused.contains("failed validation; these policies cost less: last window"),
            "{refused}"
        );
        assert!(!Path::new(&model).exists());
    }
}
