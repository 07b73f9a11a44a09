//! Peers side by side: they take turns at each workload, so what the machine does meanwhile meets all of them.

mod contender;
mod matrix;
mod page;
mod rounds;
mod row;
mod scenarios;
mod table;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context;
use godwit_localcluster::Certificates;
use tokio::time::Instant;

use contender::{Alike, Contender, Way};
pub use matrix::{Cell, Matrix};
pub use page::render_page;
use rounds::Rounds;
pub use row::{Figures, Outcome, Report, Row};
pub use scenarios::Scenario;
use turns::{Side, Turns};

use crate::load::{Load, Measured, Pace};
use crate::peer::{Etcd, Godwit, Keyspace, Peer, Route};
use crate::process::Usage;
use crate::workload::{Keys, Kind, Workload};

/// Clients that write every key before anything is measured, and their connections.
const FILL_CLIENTS: usize = 256;
const FILL_CONNECTIONS: usize = 16;
/// Of the peer's best throughput: the rate of the open loops.
const OPEN_LOOP_SHARE: f64 = 0.7;
/// Hosts of each cluster.
const HOSTS: usize = 3;

/// What a comparison is told.
#[derive(Clone, Debug)]
pub struct Options {
    /// Cells, rounds and lengths.
    pub matrix: Matrix,
    /// Where etcd is, if not where it is looked for.
    pub etcd: Option<PathBuf>,
    /// Clusters' data: on a real disk, and emptied afterwards.
    pub folder: PathBuf,
    /// Of every random choice.
    pub seed: u64,
    /// More settings of godwit's hosts, as `field=value`.
    pub settings: Vec<String>,
}

/// One run of one contender.
struct Sample {
    measured: Measured,
    used: Usage,
}

/// Compares godwit with etcd. Rows are added to the report as they come, and `told` hears of each; an error leaves those that
/// came before it.
///
/// # Errors
/// When there is no etcd, a cluster does not start, or a load fails altogether.
pub async fn compare(
    options: &Options,
    report: &mut Report,
    told: impl FnMut(&Report),
) -> anyhow::Result<()> {
    let etcd = Etcd::find(options.etcd.as_deref())?;
    compare_with(options, None, |_| Box::new(etcd.clone()), report, told).await?;
    if options.matrix.routes.contains(&Route::Etcd) && options.matrix.limit.is_none() {
        let own = Godwit {
            settings: options.settings.clone(),
            ..Godwit::own(1, Route::Etcd)?
        };
        report.scenarios = scenarios::measure(options, &Keyspace(own), &etcd).await?;
    }
    Ok(())
}

/// Compares this build with `baseline`, another `godwit` program. Both get the same shards and settings, and
/// this build's SDK as their client.
///
/// # Errors
/// When the matrix has another route than the SDK's, a cluster does not start, or a load fails altogether.
pub async fn compare_builds(
    options: &Options,
    baseline: &str,
    report: &mut Report,
    progress: impl FnMut(&Report),
) -> anyhow::Result<()> {
    anyhow::ensure!(
        options.matrix.routes == [Route::Stream],
        "a baseline is compared only with --path stream"
    );
    let peer = |own: &Godwit| -> Box<dyn Peer> {
        Box::new(Godwit {
            program: vec![baseline.to_owned()],
            ..own.clone()
        })
    };
    compare_with(options, None, peer, report, progress).await
}

/// Compares a cluster with mutual TLS and rights with a plaintext one, which is the peer.
///
/// # Errors
/// When a cluster does not start, or any operation fails.
pub async fn compare_secure(
    options: &Options,
    report: &mut Report,
    progress: impl FnMut(&Report),
) -> anyhow::Result<()> {
    std::fs::create_dir_all(&options.folder)?;
    let folder = tempfile::tempdir_in(&options.folder)?;
    let certificates = Certificates::create(&folder.path().join("certs"))?;
    compare_with(
        options,
        Some(certificates),
        |own| Box::new(own.clone()),
        report,
        progress,
    )
    .await?;
    report.version += " with TLS and rights";
    anyhow::ensure!(report.remarks().is_empty(), "operations failed");
    Ok(())
}

/// Measures the matrix. `peer` gives the store that a cluster of this build is compared with. Only this
/// build gets the certificates.
async fn compare_with(
    options: &Options,
    certificates: Option<Certificates>,
    peer: impl Fn(&Godwit) -> Box<dyn Peer>,
    report: &mut Report,
    mut progress: impl FnMut(&Report),
) -> anyhow::Result<()> {
    for shards in &options.matrix.shards {
        for value_bytes in &options.matrix.value_bytes {
            let mut own = Godwit::own(*shards, Route::Stream)?;
            own.settings = options.settings.clone();
            let peer = peer(&own);
            own.certificates = certificates.clone();
            report.peer_version = peer.version()?;
            report.version = own.version()?;
            let mut stage = Stage::set(options, own, peer, *value_bytes).await?;
            stage.measure(report, &mut progress).await?;
        }
    }
    Ok(())
}

/// Both clusters, filled with values of one size.
struct Stage<'a> {
    options: &'a Options,
    shards: u32,
    value_bytes: usize,
    turns: Turns,
    rounds: Rounds,
    /// godwit's, one for each route, then the peer's.
    contenders: Vec<Contender>,
    _folder: tempfile::TempDir,
}

impl<'a> Stage<'a> {
    async fn set(
        options: &'a Options,
        godwit: Godwit,
        other: Box<dyn Peer>,
        value_bytes: usize,
    ) -> anyhow::Result<Self> {
        let matrix = &options.matrix;
        let end = matrix.limit.map(|limit| Instant::now() + limit);
        std::fs::create_dir_all(&options.folder)?;
        let folder = tempfile::tempdir_in(&options.folder).context("a folder for the clusters")?;
        let directory = in_folder(folder.path(), "godwit")?;
        let own = match matrix.routes.contains(&Route::Etcd) {
            true => Keyspace(godwit.clone()).start(&directory, HOSTS).await?,
            false => godwit.start(&directory, HOSTS).await?,
        };
        let peer = other.start(&in_folder(folder.path(), "peer")?, HOSTS).await?;
        let mut contenders = Vec::new();
        for route in &matrix.routes {
            let godwit = Godwit {
                route: *route,
                ..godwit.clone()
            };
            let godwit: Box<dyn Peer> = match route {
                Route::Etcd => Box::new(Keyspace(godwit)),
                Route::Stream => Box::new(godwit),
            };
            contenders.push(Contender::new(Side::Godwit, *route, godwit));
        }
        contenders.push(Contender::new(Side::Peer, Route::Etcd, other));
        let mut stage = Self {
            options,
            shards: godwit.shards,
            value_bytes,
            turns: Turns::new(own, peer),
            rounds: Rounds::new(end, matrix.cells().len() + matrix.open_loops().len()),
            contenders,
            _folder: folder,
        };
        stage.fill().await?;
        stage.calibrate().await?;
        Ok(stage)
    }

    /// The turn of the contender at this place, reached in this way.
    async fn turn(
        &mut self,
        place: usize,
        way: Way,
        cell: &Cell,
        seconds: f64,
        round: u64,
    ) -> anyhow::Result<Sample> {
        let contender = &self.contenders[place];
        let cluster = self.turns.cluster(contender.side);
        let load = Load {
            access: contender.access(cluster, way).await?,
            workload: Workload {
                kind: cell.kind,
                keys: cell.keys,
                key_count: self.options.matrix.key_count,
                value_bytes: self.value_bytes,
            },
            pace: cell.pace,
            warm_up_s: self.options.matrix.warm_up_s,
            seconds,
            seed: self.options.seed.wrapping_add(round),
        };
        let (measured, used) = self.turns.run(contender.side, &load).await?;
        Ok(Sample { measured, used })
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        let cell = Cell {
            kind: Kind::Put,
            keys: Keys::Uniform,
            pace: Pace::Fill {
                clients: FILL_CLIENTS,
            },
        };
        let way = Way {
            // The leader alone, where one leads all keys.
            place: 1,
            connections: FILL_CONNECTIONS,
        };
        for place in 0..self.contenders.len() {
            let filled = self.turn(place, way, &cell, 0.0, 0).await?.measured;
            if let Some(failure) = filled.first_failure {
                anyhow::bail!(
                    "{} keys of {} were not written: {failure}",
                    filled.failures,
                    self.contenders[place].peer.name()
                );
            }
        }
        Ok(())
    }

    /// Finds each contender's best way to connect, for all cells that are alike.
    async fn calibrate(&mut self) -> anyhow::Result<()> {
        let matrix = &self.options.matrix;
        let mut cells = matrix.cells();
        let open = matrix.open_loops().into_iter();
        cells.extend(open.map(|kind| Cell::open(kind, 0.0)));
        let alike: BTreeSet<Alike> = cells.iter().map(Alike::of).collect();
        for place in 0..self.contenders.len() {
            for alike in &alike {
                let best = self.best_way(place, *alike).await?;
                self.contenders[place].settle(*alike, best);
            }
        }
        Ok(())
    }

    /// The way in which a contender does most. Nothing is measured where there is only one.
    async fn best_way(&mut self, place: usize, alike: Alike) -> anyhow::Result<Way> {
        let matrix = &self.options.matrix;
        let contender = &self.contenders[place];
        let cluster = self.turns.cluster(contender.side);
        let mut ways = Vec::new();
        for connections in matrix.connections_for(alike.clients) {
            ways.extend(contender.ways(cluster, connections).await?);
        }
        if let [only] = ways[..] {
            return Ok(only);
        }
        let cell = Cell {
            kind: alike.kind,
            keys: Keys::Uniform,
            pace: Pace::Closed {
                clients: alike.clients,
            },
        };
        let mut tried = Vec::new();
        for way in ways {
            let sample = self.turn(place, way, &cell, matrix.calibration_s, 0).await?;
            tried.push((sample.measured.operations, way));
        }
        let best = tried.into_iter().max_by_key(|(operations, _)| *operations);
        let (_, way) = best.context("a peer without a way to reach it")?;
        Ok(way)
    }

    /// Adds a row for each cell and route.
    async fn measure(&mut self, report: &mut Report, mut told: impl FnMut(&Report)) -> anyhow::Result<()> {
        // The peer's best throughput of each kind.
        let mut best: BTreeMap<Kind, f64> = BTreeMap::new();
        for cell in self.options.matrix.cells() {
            for row in self.measured(&cell, &mut report.left_out).await? {
                let best = best.entry(row.workload).or_default();
                *best = best.max(row.peer.ops_s);
                report.rows.push(row);
                told(report);
            }
        }
        for kind in self.options.matrix.open_loops() {
            let Some(best) = best.get(&kind).filter(|best| **best > 0.0) else {
                let what = format!("{kind:?} at a fixed rate: nobody knows the peer's best throughput");
                report.left_out.push(what);
                continue;
            };
            let cell = Cell::open(kind, best * OPEN_LOOP_SHARE);
            for row in self.measured(&cell, &mut report.left_out).await? {
                report.rows.push(row);
                told(report);
            }
        }
        Ok(())
    }

    /// The contenders take turns at a cell, `rounds` times, or as often as there is time for.
    async fn measured(&mut self, cell: &Cell, left_out: &mut Vec<String>) -> anyhow::Result<Vec<Row>> {
        let matrix = &self.options.matrix;
        let ways = self.contenders.iter().map(|contender| contender.way(cell));
        let ways: Vec<Way> = ways.collect::<anyhow::Result<_>>()?;
        let mut samples: Vec<Vec<Sample>> = ways.iter().map(|_| Vec::new()).collect();
        for round in 0..matrix.rounds {
            let began = Instant::now();
            if !self.rounds.may_begin(began, round) {
                left_out.push(format!(
                    "{cell}, {} bytes, {} shards: {round} of {} rounds",
                    self.value_bytes, self.shards, matrix.rounds
                ));
                break;
            }
            for at in self.rounds.order(ways.len()) {
                let sample = self.turn(at, ways[at], cell, matrix.seconds, round);
                samples[at].push(sample.await?);
            }
            self.rounds.ended(began.elapsed());
        }
        if samples.iter().all(Vec::is_empty) {
            return Ok(Vec::new());
        }
        let outcomes: Vec<Outcome> = samples.iter().map(|samples| Outcome::of(samples)).collect();
        let (peer, own) = outcomes.split_last().context("no contenders")?;
        let peer_connections = ways.last().map_or(0, |way| way.connections);
        let reached = self.contenders.iter().zip(&ways);
        let rows = reached.zip(own).map(|((contender, way), outcome)| Row {
            shards: self.shards,
            value_bytes: self.value_bytes,
            path: contender.route,
            connections: way.connections,
            peer_connections,
            ..Row::of(cell, outcome, peer)
        });
        Ok(rows.collect())
    }
}

fn in_folder(folder: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let path = folder.join(name);
    std::fs::create_dir(&path)?;
    Ok(path)
}
