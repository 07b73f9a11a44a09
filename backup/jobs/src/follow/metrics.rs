//! The metrics of `godwit backup follow`, served over plain HTTP. They show nothing of the data.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use godwit_backup::Unavailable;
use godwit_http::server::{WhenFull, accept, answer};
use http::StatusCode;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::BackupError;

const CONNECTIONS_MAX: usize = 16;
const MISSING: [&str; 4] = ["ranges", "slots", "keyspaces", "undecided_ranges"];

pub(crate) struct Metrics {
    interval: Duration,
    /// The last whole point's age at an instant. Until there is one, it counts from the start.
    age: Mutex<(Duration, Instant)>,
    points: AtomicU64,
    partial_points: AtomicU64,
    /// The numbers of the [`MISSING`] things in the last point.
    missing: Mutex<[usize; MISSING.len()]>,
    failures: AtomicU64,
}

impl Metrics {
    pub(crate) fn new(interval: Duration) -> Arc<Self> {
        Arc::new(Self {
            interval,
            age: Mutex::new((Duration::ZERO, Instant::now())),
            points: AtomicU64::new(0),
            partial_points: AtomicU64::new(0),
            missing: Mutex::default(),
            failures: AtomicU64::new(0),
        })
    }

    pub(crate) fn record_age(&self, age: Duration) {
        *self.age.lock().unwrap_or_else(PoisonError::into_inner) = (age, Instant::now());
    }

    pub(crate) fn count_point(&self, age: Duration, unavailable: Option<&Unavailable>) {
        let counts = unavailable.map(|it| {
            let (ranges, undecided) = (it.ranges.iter().count(), it.undecided.iter().count());
            [ranges, it.slots.len(), it.keyspaces.len(), undecided]
        });
        *self.missing.lock().unwrap_or_else(PoisonError::into_inner) = counts.unwrap_or_default();
        self.partial_points.fetch_add(counts.is_some().into(), Relaxed);
        if counts.is_none() {
            self.record_age(age);
        }
        self.points.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
    }

    /// How many points this process has committed.
    pub(crate) fn points(&self) -> u64 {
        self.points.load(Relaxed)
    }

    /// Serves until the result is dropped. It runs in a task, because a backup blocks on its files.
    pub(crate) async fn serve(self: Arc<Self>, address: &str) -> Result<JoinSet<()>, BackupError> {
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|error| BackupError::Listen(address.to_owned(), error))?;
        let mut task = JoinSet::new();
        task.spawn(accept(
            listener,
            CONNECTIONS_MAX,
            WhenFull::CloseOldest,
            move |stream, _| {
                let metrics = Arc::clone(&self);
                answer(stream, move |request| {
                    let (status, text) = match request.uri().path() {
                        "/metrics" => (StatusCode::OK, metrics.text()),
                        _ => (StatusCode::NOT_FOUND, "the metrics are at /metrics\n".to_owned()),
                    };
                    std::future::ready(godwit_http::response(status, godwit_http::TEXT, text))
                })
            },
        ));
        Ok(task)
    }

    fn text(&self) -> String {
        let (age, at) = *self.age.lock().unwrap_or_else(PoisonError::into_inner);
        let (age, interval) = ((age + at.elapsed()).as_secs_f64(), self.interval.as_secs_f64());
        let (points, failures) = (self.points() as f64, self.failures.load(Relaxed) as f64);
        let series = [
            (
                "last_point_age_seconds",
                "gauge",
                age,
                "Age of the newest committed restore point that is whole",
            ),
            ("interval_seconds", "gauge", interval, "The value of --every"),
            ("points_total", "counter", points, "Restore points committed"),
            (
                "partial_points_total",
                "counter",
                self.partial_points.load(Relaxed) as f64,
                "Those among them that lack what was unavailable",
            ),
            (
                "failures_total",
                "counter",
                failures,
                "Failed attempts to take, upload or prune points, and chains that were found damaged",
            ),
        ];
        let mut text = String::from_iter(series.map(|(name, kind, value, help)| {
            let name = format!("godwit_backup_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        }));
        let name = "godwit_backup_last_point_missing";
        text.push_str(&format!(
            "# HELP {name} What the newest committed restore point lacks\n# TYPE {name} gauge\n"
        ));
        let counts = *self.missing.lock().unwrap_or_else(PoisonError::into_inner);
        let lines = MISSING.into_iter().zip(counts);
        text.extend(lines.map(|(kind, count)| format!("{name}{{kind=\"{kind}\"}} {count}\n")));
        text
    }
}
