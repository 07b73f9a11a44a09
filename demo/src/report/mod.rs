//! What the demo measured: as JSON, as a table for the terminal, as one HTML page with plots, as a picture.
//!
//! [`DemoReport`] is the only source of them all; nothing is computed while rendering but layout, so the
//! page can be made again from the JSON. The page is one file without scripts or outside resources.

pub mod html;
pub mod plot;

mod cold;
mod figures;
mod page;
mod picture;
mod saturation;
mod simulated;
mod stalls;
mod summary;
mod table;
mod traffic;
mod verdict;

pub use cold::{ColdStart, Day};
pub(crate) use cold::{SCORED_HOURS, day_header, day_line};
pub use figures::{
    Catalogue, DemoReport, Details, HeadRoom, PolicyResult, Prediction, Price, ReplicaMoves, Settings,
    WindowPoint, WritePauses,
};
pub use page::render_page;
pub use picture::render_picture;
pub use saturation::Saturation;
pub(crate) use simulated::simulated_table;
pub use table::policy_table;
pub use traffic::{RegionBytes, traffic_table};
pub use verdict::Verdict;
