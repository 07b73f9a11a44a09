//! The checkers, the simulator and the runs with real processes.

mod cross_check;
mod cut_short;
mod mutants;
mod placement;
mod processes;
mod run;
mod simulation;

/// Tests that saturate the CPUs share this lock. The run between regions takes it alone: its links are a process,
/// and do not carry their nominal rate without CPU time.
static CPUS: std::sync::RwLock<()> = std::sync::RwLock::new(());
