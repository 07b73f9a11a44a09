//! The result as one standalone SVG: a bar for each policy's mean latency, with its price beside it.

use controller::config::PolicyName;

use super::html::escape;
use super::table::bytes;
use super::{DemoReport, PolicyResult};

const WIDTH: usize = 860;
const MARGIN: usize = 20;
const ROWS_TOP: usize = 96;
const ROW_HEIGHT: usize = 38;
const BAR_LEFT: usize = 150;
const BAR_WIDTH_MAX: f64 = 320.0;
/// Each price column's right edge and title.
const COLUMNS: [(usize, &str); 3] = [
    (630, "home moves"),
    (720, "data copied"),
    (840, "copies per shard"),
];
const STYLE: &str = "text{font-family:Helvetica,Arial,sans-serif;font-size:14px;fill:#1c1e21}\
    .title{font-size:18px;font-weight:bold}.note{font-size:12px;fill:#59636e}.right{text-anchor:end}";

/// Renders the picture, on a white background of its own so that it reads on dark pages too.
pub fn render_picture(report: &DemoReport) -> String {
    let settings = &report.details.settings;
    let subtitle = format!(
        "{} days of {} on {} hosts, {} shards, emulated distances; {} writes lost, {} operations failed",
        settings.days, settings.trace, settings.hosts, settings.shards, report.lost_writes, report.errors
    );
    let mut body = text(
        MARGIN,
        34,
        "title",
        "Mean latency that clients measured, by placement policy",
    );
    body += &text(MARGIN, 54, "note", &subtitle);
    body.extend(COLUMNS.map(|(x, title)| text(x, ROWS_TOP - 10, "note right", title)));
    let mut top = ROWS_TOP;
    for (policy, result) in report.policies.iter() {
        body += &row(report, policy, result, top);
        top += ROW_HEIGHT;
    }
    body.extend(
        report
            .headline()
            .first()
            .map(|line| text(MARGIN, top + 16, "note", line)),
    );
    let height = top + 16 + MARGIN;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n<title>Godwit demo</title>\n<style>{STYLE}</style>\n\
         <rect width=\"100%\" height=\"100%\" rx=\"8\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}

fn row(report: &DemoReport, policy: PolicyName, result: &PolicyResult, top: usize) -> String {
    let means = report.policies.iter().map(|(_, result)| result.latency_mean_us);
    let width = (BAR_WIDTH_MAX * result.latency_mean_us / means.fold(1.0, f64::max)).round() as usize;
    let fill = match policy {
        PolicyName::BurnModel => "#d55e00",
        _ => "#8c959f",
    };
    let (baseline, mean) = (top + 18, format!("{:.1} ms", result.latency_mean_us / 1e3));
    let mut row = text(MARGIN, baseline, "name", policy.as_str());
    row += &format!("<rect x=\"{BAR_LEFT}\" y=\"{top}\" width=\"{width}\" height=\"26\" fill=\"{fill}\"/>\n");
    row += &text(BAR_LEFT + width + 8, baseline, "mean", &mean);
    if let Some(price) = report.details.prices.get(policy) {
        let cells = [
            price.home_moves().to_string(),
            bytes(price.bytes_copied),
            format!("{:.1}", price.replicas_per_shard),
        ];
        row.extend(
            COLUMNS
                .iter()
                .zip(cells)
                .map(|((x, _), cell)| text(*x, baseline, "right", &cell)),
        );
    }
    row
}

fn text(x: usize, y: usize, class: &str, content: &str) -> String {
    let content = escape(content);
    format!("<text x=\"{x}\" y=\"{y}\" class=\"{class}\">{content}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::figures::tests::sample;

    #[test]
    fn bars_start_at_zero_and_the_price_and_losses_are_shown() {
        let mut report = sample();
        (report.lost_writes, report.details.settings.trace) = (2, "<b>".into());
        let picture = render_picture(&report);
        // 25.5 of 30 ms is 272 of 320 pixels.
        for part in [
            "width=\"320\"",
            "width=\"272\"",
            ">25.5 ms<",
            ">7.5 MB<",
            "2 writes lost",
            "&lt;b&gt;",
        ] {
            assert!(picture.contains(part), "{part}: {picture}");
        }
    }
}
