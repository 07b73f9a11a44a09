//! The offline placement study: tournaments of policies, and optimal bounds. No host runs this code.

mod arena;
mod bounded_optimum;
mod capacity;
mod experts;
pub mod field;
mod ground;
mod head_room;
mod ledger;
mod mover;
mod optimum;
mod outlook;
mod prices;
mod replicas;
mod seat;
mod terms;
mod tournament;

pub use bounded_optimum::{BoundedOptimum, bounded_optimum};
pub use ground::{Cell, Ground};
pub use head_room::{CalibrationScore, HeadRoom, HeadRoomScore, head_room};
pub use ledger::Ledger;
pub use mover::{Mover, ORIGINS_MAX};
pub use optimum::optimum;
pub use prices::Prices;
pub use terms::{Bounds, Terms};
pub use tournament::{
    Contender, Forecasts, MOVE_DELAY_WINDOWS, Mixture, Standing, Standings, Tournament,
    run as run_tournament, run_observed as run_tournament_observed,
};
