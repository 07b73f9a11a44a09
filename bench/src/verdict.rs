//! A measured figure beside its target.

use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use serde::Serialize;

/// Whether a target was met.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    /// The figure and its bound.
    pub target: String,
    /// The figure.
    pub measured: f64,
    /// Whether it is within the bound.
    pub met: bool,
}

impl Verdict {
    pub(crate) fn at_least(figure: &str, measured: f64, bound: f64) -> Self {
        Self {
            target: format!("{figure}: at least {bound}"),
            measured,
            met: measured >= bound,
        }
    }

    pub(crate) fn at_most(figure: &str, measured: f64, bound: f64) -> Self {
        Self {
            target: format!("{figure}: at most {bound}"),
            measured,
            met: measured <= bound,
        }
    }

    pub(crate) fn table(verdicts: &[Self]) -> Table {
        let mut targets = Table::new();
        targets
            .load_style(ASCII_MARKDOWN)
            .set_header(["Target", "Measured", "Verdict"]);
        for verdict in verdicts {
            let measured = ((verdict.measured * 100.0).round() / 100.0).to_string();
            targets.add_row([
                verdict.target.as_str(),
                &measured,
                if verdict.met { "met" } else { "MISSED" },
            ]);
        }
        targets
    }
}
