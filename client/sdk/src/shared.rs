//! What every part of one client refers to: its settings, its counts, and the cluster it belongs to.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::sync::watch;

use crate::{
    config::ClientConfig, hints::Hints, own_leases::OwnLeases, paging::PageSize, proto::Hello,
    relay::Reachability, stats::Counters, txn::Committing,
};

/// The parts of a client that never change hands.
pub(crate) struct Shared {
    pub(crate) config: ClientConfig,
    pub(crate) counters: Counters,
    pub(crate) hints: Hints,
    pub(crate) leases: OwnLeases,
    is_proxy: AtomicBool,
    pub(crate) page_size: PageSize,
    pub(crate) committing: Committing,
    pub(crate) reachability: Reachability,
    /// The configured origin, or else the zone that is nearest as far as is known.
    pub(crate) origin: watch::Sender<String>,
    /// The cluster this client belongs to, once one has answered.
    cluster_id: OnceLock<Arc<str>>,
    random: Mutex<SmallRng>,
}

impl Shared {
    pub(crate) fn new(config: ClientConfig) -> Arc<Self> {
        let cluster_id = OnceLock::new();
        if let Some(named) = &config.cluster_id {
            cluster_id.get_or_init(|| Arc::from(named.as_str()));
        }
        let random = match config.seed {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => SmallRng::from_rng(&mut rand::rng()),
        };
        Arc::new(Self {
            hints: Hints::default(),
            leases: OwnLeases::default(),
            is_proxy: AtomicBool::new(false),
            page_size: PageSize::default(),
            committing: Committing::default(),
            reachability: Reachability::default(),
            origin: watch::Sender::new(config.origin.clone()),
            config,
            counters: Counters::default(),
            cluster_id,
            random: Mutex::new(random),
        })
    }

    /// Streams repeat their greeting when the origin changes, and only then.
    pub(crate) fn adopt_origin(&self, zone: &str) {
        self.origin
            .send_if_modified(|origin| std::mem::replace(origin, zone.to_owned()) != zone);
    }

    /// Streams that are open already repeat their greeting before the next request.
    pub(crate) fn become_proxy(&self) {
        self.is_proxy.store(true, Ordering::Relaxed);
        self.origin.send_modify(|_| {});
    }

    pub(crate) fn is_proxy(&self) -> bool {
        self.is_proxy.load(Ordering::Relaxed)
    }

    /// What to say first on a stream.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            cluster_id: self.cluster_id.get().map(|id| id.to_string()).unwrap_or_default(),
            proxied: self.is_proxy(),
            user_id: self.config.user_id.clone(),
            origin: self.origin.borrow().clone(),
            sign_of_life_ms: u32::try_from(self.config.transport.keep_alive_interval.as_millis())
                .unwrap_or(u32::MAX),
        }
    }

    /// Whether `answered` is this client's cluster; the first one to answer becomes it. `Err`: the other one's id.
    pub(crate) fn belongs_to(&self, answered: &str) -> Result<(), Arc<str>> {
        let expected = self.cluster_id.get_or_init(|| Arc::from(answered));
        if **expected == *answered {
            Ok(())
        } else {
            Err(Arc::clone(expected))
        }
    }

    /// A random number; never 0, which some fields take for "none".
    pub(crate) fn random(&self) -> u64 {
        self.with_random(|random| random.random_range(1..=u64::MAX))
    }

    /// Below 2^53, so that it survives a JSON reader that has only doubles.
    pub(crate) fn random_lease_id(&self) -> u64 {
        (self.random() >> (u64::BITS - f64::MANTISSA_DIGITS)).max(1)
    }

    /// A random number below `bound`.
    pub(crate) fn random_below(&self, bound: usize) -> usize {
        self.with_random(|random| random.random_range(0..bound))
    }

    /// A fraction in `[0, 1)`.
    pub(crate) fn random_fraction(&self) -> f64 {
        self.with_random(|random| random.random())
    }

    fn with_random<T>(&self, draw: impl FnOnce(&mut SmallRng) -> T) -> T {
        draw(&mut self.random.lock().expect("drawing a number does not panic"))
    }
}
