//! The checkers, the simulator and the runs with real processes.

mod cross_check;
mod cut_short;
mod mutants;
mod placement;
mod processes;
mod run;
mod simulation;

/// Tests that saturate the CPUs share this lock. Runs with faults take it alone: they have deadlines for recovery,
/// and their links are a process, which does not carry its nominal rate without CPU time.
static CPUS: std::sync::RwLock<()> = std::sync::RwLock::new(());
