//! The checkers, the simulator and the runs with real processes.

mod cross_check;
mod cut_short;
mod mutants;
mod placement;
mod processes;
mod run;
mod simulation;
