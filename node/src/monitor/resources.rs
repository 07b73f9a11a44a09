//! Resources that can run out, with their limits, and Prometheus' standard process metrics.

use godwit_budget::Stage;

use super::families::Families;
use crate::host::{Host, open_files_max};
use crate::{log_writer, memory};

pub(super) fn collect(host: &Host, into: &mut Families) {
    let (sizes, connections) = (host.memory_sizes(), host.connections().counts());
    let evicted = host
        .shards()
        .iter()
        .map(|local| local.store.evicted_sessions())
        .sum();
    let gauges = [
        (
            "godwit_connections",
            "Open inbound connections.",
            connections.open as u64,
        ),
        (
            "godwit_connections_max",
            "Connections above which new clients are refused.",
            connections.limit as u64,
        ),
        (
            "godwit_memory_used_bytes",
            "Anonymous resident memory, on which NOMEMORY is based.",
            host.memory().own().0.used_bytes,
        ),
        (
            "godwit_memory_max_bytes",
            "The present limits.memory_bytes_max; 0 is unlimited.",
            sizes.limit_bytes,
        ),
        (
            "godwit_watches_max",
            "The setting watch.host_watches_max.",
            sizes.watches_max,
        ),
        (
            "godwit_sessions_evicted",
            "Recently evicted sessions whose ids are still blocked.",
            evicted,
        ),
    ];
    for (name, help, value) in gauges {
        into.gauge(name, help, &[], value as f64);
    }
    into.counter(
        "godwit_connections_over_limit_total",
        "Connections that arrived at the limit.",
        &[],
        connections.over_limit as f64,
    );
    into.counter(
        "godwit_log_lines_dropped_total",
        "Log lines dropped because standard error was not read.",
        &[],
        log_writer::dropped_lines() as f64,
    );
    budget(host, into);
    process(host, into);
}

fn budget(host: &Host, into: &mut Families) {
    let budget = host.budget();
    for stage in Stage::ALL {
        let pool = format!("{stage:?}").to_lowercase();
        let labels = [("pool", pool.as_str())];
        into.gauge(
            "godwit_memory_reserved_bytes",
            "Memory reserved for clients.",
            &labels,
            budget.used_bytes(stage) as f64,
        );
        into.gauge(
            "godwit_memory_budget_bytes",
            "Memory for clients. One tenant can reserve half.",
            &labels,
            budget.limit_bytes(stage) as f64,
        );
    }
    into.counter(
        "godwit_memory_shortages_total",
        "Reservations that had to wait or were refused.",
        &[],
        budget.shortages() as f64,
    );
    into.counter(
        "godwit_connections_evicted_total",
        "Connections closed for the memory that they held.",
        &[],
        budget.evictions() as f64,
    );
}

pub(super) fn process(host: &Host, into: &mut Families) {
    into.counter(
        "process_cpu_seconds_total",
        "User and system CPU time.",
        &[],
        crate::metrics::cpu_time().as_secs_f64(),
    );
    into.gauge(
        "process_start_time_seconds",
        "Start time since the Unix epoch.",
        &[],
        super::metrics::seconds(host.started_ms()),
    );
    into.gauge(
        "process_max_fds",
        "Limit of open files.",
        &[],
        open_files_max() as f64,
    );
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        into.gauge(
            "process_open_fds",
            "Open file descriptors.",
            &[],
            open.count() as f64,
        );
    }
    if let Some(usage) = memory::usage() {
        into.gauge(
            "process_resident_memory_bytes",
            "Resident memory.",
            &[],
            usage.resident as f64,
        );
        into.gauge(
            "process_virtual_memory_bytes",
            "Virtual memory.",
            &[],
            usage.mapped as f64,
        );
    }
}
