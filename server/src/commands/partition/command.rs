//! `godwit partition`: reads access logs and proposes a cut of the key space, with its reasons.
//!
//! No cluster is asked, and nothing is read twice: memory is bounded by the number of keys held.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use godwit_control::profiler::{AccessLogFileError, access_log_files, open_access_log_file};
use ml::partition::{Births, CutScore, LocalityNames, NewKeyLoads, Proposal, ProposedRange, TooManyOrigins};
use ml::table::{Options, Span, SpanError, excerpt, split_key_line};
use ml::{AccessLogEntry, AccessLogError, AccessLogReader, KeyLoads, ZoneFileError, ZoneMap};
use serde_json::{Value, json};
use storage::disk::{Disk, RealDisk};

use super::flags::PartitionArgs;
use crate::Exit;
use crate::text::{self, numbers, words};

/// Why no cut is proposed.
#[derive(Debug, thiserror::Error)]
pub enum PartitionError {
    /// A trace cannot be read.
    #[error("{}", source.in_file(path))]
    Trace {
        /// The file.
        path: PathBuf,
        /// Where and how.
        source: AccessLogError,
    },
    /// A host's access log cannot be read.
    #[error(transparent)]
    Log(#[from] AccessLogFileError),
    /// A folder without access logs.
    #[error("{} holds no access log; hosts write one when profiler.access_log_sample_ppm is set", path.display())]
    NoLog {
        /// The folder.
        path: PathBuf,
    },
    /// The zone file cannot be used.
    #[error(transparent)]
    Zones(#[from] ZoneFileError),
    /// Not returned: an origin without a zone is a [`Self::Trace`] error, which has the line.
    #[error("{}: the zone file does not name the origin {origin:?}", path.display())]
    UnknownOrigin {
        /// The log that names it.
        path: PathBuf,
        /// The origin.
        origin: String,
    },
    /// More origins than can be told apart.
    #[error("{}: {source} with --zones", path.display())]
    Origins {
        /// The log that names one too many.
        path: PathBuf,
        /// How many there may be.
        source: TooManyOrigins,
    },
    /// A timestamp lies far from the others, and `--birth-prefix` depends on time.
    #[error(transparent)]
    Span(#[from] SpanError),
    /// Nothing was accessed.
    #[error("the logs have no accesses")]
    NoAccess,
    /// Names for keys of which some were counted together.
    #[error("--names needs all keys in memory, and the logs have more than fit; raise --keys-max")]
    Names,
    /// A birth prefix that no line of a file can begin with.
    #[error("--birth-prefix must not be empty and must not hold a line break")]
    BirthPrefix,
    /// Everything is in one range.
    #[error("the result is a single range, so there are no split keys; run `godwit init` without them")]
    OneRange,
    /// The split keys or the names cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Out {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The answer cannot be printed.
    #[error("the proposal cannot be printed: {0}")]
    Print(#[source] io::Error),
}

/// Reads the logs, prints the proposal, and writes the split keys where they are asked for.
///
/// # Errors
/// When a log or the zone file cannot be read, or a file cannot be written.
pub fn partition(args: &PartitionArgs, out: &mut dyn Write) -> Result<Exit, PartitionError> {
    let birth_prefix = birth_prefix(args)?;
    let options = args.input.options();
    let host_files = host_files(&args.sources.log)?;
    let sizes = args
        .sources
        .trace
        .iter()
        .chain(&host_files)
        .flat_map(std::fs::metadata);
    let reading = options
        .reporter
        .stage("reading the logs", sizes.map(|file| file.len()).sum());
    let mut counting = Counting {
        options: &options,
        span: Span::default(),
        zones: args
            .zones
            .as_deref()
            .map(|path| ZoneMap::open_with(path, &options))
            .transpose()?,
        loads: KeyLoads::new(args.keys_max as usize),
        new_keys: birth_prefix.map(|_| NewKeyLoads::new(args.keys_max as usize)),
    };
    for path in &args.sources.trace {
        counting.read(
            path,
            AccessLogReader::open_with(path, &options).map_err(in_trace(path))?,
        )?;
    }
    for path in &host_files {
        counting.read(path, open_access_log_file(&RealDisk, path, &options)?)?;
    }
    counting.span.check(ml::WindowLength::HOUR.as_ms())?;
    drop(reading);
    let choosing = options.reporter.stage("choosing shard boundaries", 0);
    if counting.loads.accesses() == 0 {
        return Err(PartitionError::NoAccess);
    }
    if let Some(path) = &args.names {
        counting.loads = rename(&counting.loads, path)?;
    }
    let (known, births) = counting.ranges(args.shards as usize, birth_prefix);
    let proposal = Proposal::new(&counting.loads, known, births.as_ref());
    drop(choosing);
    if let Some(path) = &args.out {
        write_splits(&proposal, path)?;
    }
    let printed = match args.json {
        true => serde_json::to_string_pretty(&document(&proposal, &counting.loads)).map_err(io::Error::from),
        false => Ok(listing(&proposal, &counting.loads)),
    };
    printed
        .and_then(|printed| writeln!(out, "{printed}"))
        .map_err(PartitionError::Print)?;
    Ok(Exit::Ok)
}

fn birth_prefix(args: &PartitionArgs) -> Result<Option<&str>, PartitionError> {
    match args.birth_prefix.as_deref() {
        Some(prefix) if prefix.is_empty() || prefix.contains(['\n', '\r']) => {
            Err(PartitionError::BirthPrefix)
        }
        prefix => Ok(prefix),
    }
}

/// The access logs in these directories. One that is named twice counts once, and an idle host's may be empty.
pub(crate) fn host_files(directories: &[PathBuf]) -> Result<Vec<PathBuf>, PartitionError> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    for path in directories {
        if !seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())) {
            continue;
        }
        let files = access_log_files(&RealDisk, path)?;
        if files.is_empty() && !RealDisk.list(path).is_ok_and(|others| others.is_empty()) {
            return Err(PartitionError::NoLog { path: path.clone() });
        }
        all.extend(files);
    }
    match directories.first() {
        Some(path) if all.is_empty() => Err(PartitionError::NoLog { path: path.clone() }),
        _ => Ok(all),
    }
}

fn in_trace(path: &Path) -> impl Fn(AccessLogError) -> PartitionError {
    |source| PartitionError::Trace {
        path: path.to_owned(),
        source,
    }
}

struct Counting<'a> {
    options: &'a Options,
    /// Empty unless new keys get ranges: nothing else depends on time.
    span: Span<'a>,
    zones: Option<ZoneMap>,
    loads: KeyLoads,
    /// Only where they get ranges.
    new_keys: Option<NewKeyLoads>,
}

impl<'a> Counting<'a> {
    /// How many of the ranges are for known keys, and those for new ones.
    fn ranges(&self, shards: usize, birth_prefix: Option<&str>) -> (usize, Option<Births>) {
        let (Some(new_keys), Some(prefix)) = (&self.new_keys, birth_prefix) else {
            return (shards, None);
        };
        let budget = new_keys.budget(shards, self.loads.origins().len());
        let births = Births {
            prefix: prefix.as_bytes().to_vec(),
            ranges: budget.born_at,
        };
        (budget.known, Some(births))
    }

    fn read(&mut self, path: &'a Path, log: AccessLogReader) -> Result<(), PartitionError> {
        for row in log.numbered() {
            let (line, entry) = row.map_err(in_trace(path))?;
            let known = self.loads.origins().len();
            self.count(path, line, &entry)?;
            if let (before, [new]) = self.loads.origins().split_at(known)
                && let Some(alike) = before
                    .iter()
                    .find(|name| name.to_lowercase() == new.to_lowercase())
            {
                let (new, alike) = (excerpt(new), excerpt(alike));
                self.options.reporter.warn(
                    path,
                    format!("line {line}: {new} and {alike} count as two origins; --zones merges them"),
                );
            }
        }
        Ok(())
    }

    fn count(&mut self, path: &'a Path, line: u64, entry: &AccessLogEntry) -> Result<(), PartitionError> {
        let origin = match &self.zones {
            None => &entry.origin,
            Some(zones) => &zones.zone_at(line, &entry.origin).map_err(in_trace(path))?.0,
        };
        let (reads, writes) = entry.accesses();
        let (key, accesses) = (entry.data_id.as_bytes(), reads + writes);
        let origin = self
            .loads
            .add(key, origin, accesses)
            .map_err(|source| PartitionError::Origins {
                path: path.to_owned(),
                source,
            })?;
        if let Some(new_keys) = &mut self.new_keys {
            self.span.add(path, line, entry.timestamp_ms)?;
            new_keys.add(entry.timestamp_ms, key, origin, accesses);
        }
        Ok(())
    }
}

/// Writes what keys could be called, and gives their loads by those names.
fn rename(loads: &KeyLoads, path: &Path) -> Result<KeyLoads, PartitionError> {
    let named = LocalityNames::of(loads).ok_or(PartitionError::Names)?;
    let written = std::fs::File::create(path).and_then(|file| named.write(BufWriter::new(file)));
    written.map_err(|source| PartitionError::Out {
        path: path.to_owned(),
        source,
    })?;
    Ok(named.loads)
}

fn write_splits(proposal: &Proposal, path: &Path) -> Result<(), PartitionError> {
    let mut file = Vec::new();
    for split in proposal.splits() {
        file.extend_from_slice(split_key_line(split).as_bytes());
        file.push(b'\n');
    }
    if file.is_empty() {
        return Err(PartitionError::OneRange);
    }
    std::fs::write(path, file).map_err(|source| PartitionError::Out {
        path: path.to_owned(),
        source,
    })
}

fn listing(proposal: &Proposal, loads: &KeyLoads) -> String {
    let columns = [
        words("first key"),
        numbers("load"),
        words("top origin"),
        numbers("share"),
        numbers("entropy"),
        numbers("divergence"),
    ];
    let ranges = text::table(columns, proposal.ranges.iter().map(row));
    let joined = match loads.joined() {
        true => "\nAdjacent keys were counted together to save memory; --keys-max raises the limit.",
        false => "",
    };
    format!(
        "{ranges}\n\n{} accesses, {} ranges. Entropy is 0 bits for a range with one origin; divergence \
         compares its origins with those of the previous range.\n\
         Share of accesses from their range's top origin, and mean entropy:\n{}\n{}\n{}{joined}",
        loads.accesses(),
        proposal.ranges.len(),
        score("in a single range", &proposal.whole),
        score("in ranges of equal load", &proposal.equal_load),
        score("in these ranges", &proposal.proposed),
    )
}

fn row(range: &ProposedRange) -> [String; 6] {
    let from = match range.first.as_slice() {
        [] => "(start)".to_owned(),
        first => text::escaped(first),
    };
    let dominant = match (&range.birth_of, &range.dominant) {
        (Some(origin), _) => format!("{origin} (new keys)"),
        (None, Some(origin)) => origin.clone(),
        (None, None) => "-".to_owned(),
    };
    [
        from,
        percent(range.load_share),
        text::escaped(dominant.as_bytes()),
        percent(range.dominant_share),
        format!("{:.2}", range.entropy_bits),
        format!("{:.2}", range.divergence_bits),
    ]
}

fn score(of: &str, score: &CutScore) -> String {
    format!(
        "  {of}: {}, {:.3} bits; the heaviest range has {:.1} times the mean load",
        percent(score.dominant_share),
        score.entropy_bits,
        score.load_max_over_mean
    )
}

fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

/// Field names are an interface and only grow. Keys are text with escapes, as in every document.
fn document(proposal: &Proposal, loads: &KeyLoads) -> Value {
    let range = |range: &ProposedRange| {
        json!({
            "first_key": text::escaped(&range.first),
            "accesses": range.accesses,
            "load_share": range.load_share,
            "dominant_origin": range.dominant,
            "dominant_share": range.dominant_share,
            "entropy_bits": range.entropy_bits,
            "divergence_bits": range.divergence_bits,
            "birth_of": range.birth_of,
        })
    };
    json!({
        "accesses": loads.accesses(),
        "origins": loads.origins(),
        "keys_joined": loads.joined(),
        "split_at": proposal.splits().map(text::escaped).collect::<Vec<_>>(),
        "ranges": proposal.ranges.iter().map(range).collect::<Vec<_>>(),
        "whole": proposal.whole,
        "equal_load": proposal.equal_load,
        "proposed": proposal.proposed,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    const HEADER: &str = "timestamp_ms,user_id,data_id,origin,op,size\n";

    fn args(line: &[&str]) -> PartitionArgs {
        let line = [&["godwit", "partition"], line].concat();
        match Cli::try_parse_from(line).unwrap().command {
            Command::Partition(args) => args,
            other => panic!("{other:?}"),
        }
    }

    fn run(line: &[&str]) -> Result<String, String> {
        let mut out = Vec::new();
        match partition(&args(line), &mut out) {
            Ok(_) => Ok(String::from_utf8(out).unwrap()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Twenty keys: the first ten accessed from `ewr`, the others from `jfk`.
    fn trace() -> String {
        let line = |at: usize| format!("{at},u,k/{at:02},{},get,1\n", if at < 10 { "ewr" } else { "jfk" });
        format!("{HEADER}{}", (0..20).map(line).collect::<String>())
    }

    #[test]
    fn a_trace_gives_split_keys_that_init_takes() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
        std::fs::write(file("trace.csv"), trace()).unwrap();
        let printed = run(&[
            "--trace",
            &file("trace.csv"),
            "--shards",
            "2",
            "--out",
            &file("keys"),
        ])
        .unwrap();
        assert!(
            printed.contains("in these ranges: 100.0 %, 0.000 bits"),
            "{printed}"
        );
        assert_eq!(std::fs::read(file("keys")).unwrap(), b"k/1\n");
        assert_eq!(
            crate::commands::init::command::read_split_keys(Path::new(&file("keys"))).unwrap(),
            ["k/1"]
        );
    }

    #[test]
    fn the_document_has_the_reasons() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
        std::fs::write(
            file("zones.csv"),
            "origin,zone,region,lat,lon\newr,a,r,0,0\njfk,b,r,1,1\n",
        )
        .unwrap();
        let log = trace().replace("k/", "m/");
        std::fs::write(file("access-0000000003.csv"), format!("{log}99,u,torn")).unwrap();
        let logs = folder.path().to_string_lossy().into_owned();
        let zones = file("zones.csv");
        let line = ["--log", &logs, "--zones", &zones, "--json"];
        let document = |more: &[&str]| -> Value {
            serde_json::from_str(&run(&[&line[..], more].concat()).unwrap()).unwrap()
        };
        let few = document(&["--shards", "2"]);
        assert_eq!(few["split_at"], json!(["m/1"]));
        assert_eq!(few["ranges"][0]["dominant_origin"], "a");
        assert_eq!(few["whole"]["entropy_bits"], 1.0);

        // All that the second half of the log accesses came up in it, at `jfk`.
        let many = document(&["--shards", "32", "--birth-prefix", "new/"]);
        let ranges = many["ranges"].as_array().unwrap();
        let born_at = |zone: &str| ranges.iter().filter(|range| range["birth_of"] == zone).count();
        assert_eq!((ranges.len(), born_at("a"), born_at("b")), (32, 1, 28));
        assert_eq!(ranges.last().unwrap()["first_key"], "new/b/f6d");
    }

    #[test]
    fn names_by_origin_are_written_and_cut_by() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
        // Neighbours are asked for from different places.
        let line = |at: usize| format!("{at},u,k/{at:02},{},get,1\n", ["ewr", "jfk"][at % 2]);
        let trace = format!("{HEADER}{}", (0..20).map(line).collect::<String>());
        std::fs::write(file("trace.csv"), trace).unwrap();
        let (trace, names) = (file("trace.csv"), file("names.csv"));
        let asked = ["--trace", &trace, "--shards", "2", "--names", &names, "--json"];
        let document: Value = serde_json::from_str(&run(&asked).unwrap()).unwrap();
        assert_eq!(document["split_at"], json!(["j"]));
        assert_eq!(document["proposed"]["dominant_share"], 1.0);
        let names = std::fs::read_to_string(names).unwrap();
        assert!(names.contains("\nk/01,jfk/jfk/k/01\n"), "{names}");
    }

    #[test]
    fn what_cannot_be_used_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
        let logs = folder.path().to_string_lossy().into_owned();
        assert!(
            run(&["--log", &logs])
                .unwrap_err()
                .contains("holds no access log")
        );
        std::fs::write(file("trace.csv"), HEADER).unwrap();
        assert!(
            run(&["--trace", &file("trace.csv")])
                .unwrap_err()
                .contains("no access")
        );
        std::fs::write(file("trace.csv"), trace()).unwrap();
        std::fs::write(file("zones.csv"), "origin,zone,region,lat,lon\newr,a,r,0,0\n").unwrap();
        let error = run(&["--trace", &file("trace.csv"), "--zones", &file("zones.csv")]).unwrap_err();
        assert!(error.contains("does not name the origin \"jfk\""), "{error}");
        let one = run(&[
            "--trace",
            &file("trace.csv"),
            "--shards",
            "1",
            "--out",
            &file("keys"),
        ])
        .unwrap_err();
        assert!(one.contains("`godwit init`"), "{one}");
        assert!(run(&["--trace", &file("trace.csv"), "--birth-prefix", ""]).is_err());
        assert!(Cli::try_parse_from(["godwit", "partition"]).is_err());
    }
}
