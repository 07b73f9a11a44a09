//! Whether the model was worth having, in words that do not flatter it.

use controller::config::PolicyName;

use super::table::{bytes, millis};
use super::{DemoReport, HeadRoom, PolicyResult};

/// The burn model against the other policies of the same run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Verdict {
    /// The model's result.
    pub model: PolicyResult,
    /// The other policy with the highest local-access ratio.
    pub most_local: (PolicyName, PolicyResult),
    /// The other policy with the lowest mean round trip.
    pub nearest: (PolicyName, PolicyResult),
    /// The other policy with the lowest mean latency at the clients.
    pub fastest: (PolicyName, PolicyResult),
}

impl Verdict {
    /// Compares, if the model and at least one other policy were measured.
    pub fn of(report: &DemoReport) -> Option<Verdict> {
        let model = *report.policies.get(PolicyName::BurnModel)?;
        let others = || {
            let all = report.policies.iter().map(|(policy, result)| (policy, *result));
            all.filter(|(policy, _)| *policy != PolicyName::BurnModel)
        };
        let most_local =
            others().max_by(|(_, a), (_, b)| a.local_access_ratio.total_cmp(&b.local_access_ratio))?;
        let nearest = others().min_by(|(_, a), (_, b)| a.rtt_mean_us.total_cmp(&b.rtt_mean_us))?;
        let fastest = others().min_by(|(_, a), (_, b)| a.latency_mean_us.total_cmp(&b.latency_mean_us))?;
        Some(Verdict {
            model,
            most_local,
            nearest,
            fastest,
        })
    }

    /// Whether the model served more accesses locally than every other policy.
    pub fn is_most_local(&self) -> bool {
        self.model.local_access_ratio > self.most_local.1.local_access_ratio
    }

    /// Whether the model's mean round trip was below every other policy's.
    pub fn is_nearest(&self) -> bool {
        self.model.rtt_mean_us < self.nearest.1.rtt_mean_us
    }
}

impl DemoReport {
    /// The offline optimum, which knows the future.
    pub fn optimum(&self) -> Option<&HeadRoom> {
        self.details.head_room.iter().find(|rule| rule.is_optimum)
    }

    /// The model's mean latency against the fastest other policy's, and then its price. Empty unless both
    /// were measured. After a cold start, each policy is compared with the best fixed placement.
    pub fn headline(&self) -> Vec<String> {
        let mut lines = match &self.details.cold {
            Some(cold) => cold.verdict(&self.policies),
            None => match Verdict::of(self) {
                Some(verdict) => vec![comparison(&verdict)],
                None => return Vec::new(),
            },
        };
        if let Some(refusal) = self.details.saturation.refusal() {
            lines = vec![refusal];
        }
        let is_partial = self.details.cold.is_some() && self.details.settings.days > 2;
        let span = if is_partial { " in the last two days" } else { "" };
        let price = self.details.prices.get(PolicyName::BurnModel).map(|price| {
            format!(
                "The price{span}: {} home moves, {} replicas copied ({}), {:.1} copies per shard instead of {}.",
                price.home_moves(),
                price.replicas_copied,
                bytes(price.bytes_copied),
                price.replicas_per_shard,
                self.details.settings.replication_factor
            )
        });
        lines.extend(price);
        lines
    }

    /// Whether writes were lost or operations failed.
    pub(crate) fn safety(&self) -> Vec<String> {
        vec![durability(self.lost_writes), availability(self.errors)]
    }

    /// What the figures say, a sentence each: losses first, then the model, then the optimum.
    pub fn findings(&self) -> Vec<String> {
        let mut findings = self.safety();
        if let Some(verdict) = Verdict::of(self) {
            findings.push(locality(&verdict));
            findings.push(nearness(&verdict));
            findings.extend((!self.details.saturation.prevents_verdict).then(|| latency(&verdict)));
            findings.extend(self.optimum().map(|optimum| distance(&verdict.model, optimum)));
        }
        findings.extend(self.surprise());
        findings
    }

    /// How far what was measured lies from what the simulator expected, at most.
    fn surprise(&self) -> Option<String> {
        let compared = self.policies.iter().filter_map(|(policy, result)| {
            let expected = self.details.predictions.get(policy)?;
            let points = 100.0 * (result.local_access_ratio - expected.local_access_ratio).abs();
            Some((
                points,
                (result.rtt_mean_us - expected.rtt_mean_us).abs() / 1_000.0,
            ))
        });
        let (points, millis) = compared.reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))?;
        Some(format!(
            "The simulator had expected each policy's local accesses to within {points:.1} points, and its mean round trip to \
             within {millis:.2} ms."
        ))
    }
}

fn comparison(Verdict { model, fastest, .. }: &Verdict) -> String {
    let (ours, theirs) = (model.latency_mean_us, fastest.1.latency_mean_us);
    format!(
        "Mean latency: {} ms under the model, {} ms under {}, the best {}: ratio {:.2}{}.",
        millis(ours),
        millis(theirs),
        fastest.0,
        match fastest.0 {
            PolicyName::StaticMajority => "fixed placement",
            _ => "other policy",
        },
        ours / theirs,
        if ours < theirs { "" } else { ", NOT faster" }
    )
}

fn durability(lost: u64) -> String {
    match lost {
        0 => "Every acknowledged write was read back: none lost.".to_owned(),
        _ => format!("LOST: {lost} acknowledged writes could not be read back."),
    }
}

fn availability(errors: u64) -> String {
    match errors {
        0 => "No operation failed.".to_owned(),
        _ => format!("FAILED: {errors} operations did not succeed within their deadline."),
    }
}

fn locality(verdict: &Verdict) -> String {
    let (rival, result) = verdict.most_local;
    let points = 100.0 * (verdict.model.local_access_ratio - result.local_access_ratio);
    if verdict.is_most_local() {
        format!(
            "The burn model served {points:.1} points more accesses locally than the best other policy, {rival}."
        )
    } else {
        let behind = -points;
        format!("The burn model did NOT beat {rival}: it served {behind:.1} points fewer accesses locally.")
    }
}

fn nearness(verdict: &Verdict) -> String {
    let (rival, result) = verdict.nearest;
    let millis = (result.rtt_mean_us - verdict.model.rtt_mean_us) / 1_000.0;
    if verdict.is_nearest() {
        format!("Its mean access round trip was {millis:.2} ms shorter than that of {rival}, the next best.")
    } else {
        let behind = -millis;
        format!(
            "Its mean access round trip was NOT the shortest: {behind:.2} ms longer than that of {rival}."
        )
    }
}

fn latency(verdict: &Verdict) -> String {
    let (rival, result) = verdict.fastest;
    let millis = (result.latency_mean_us - verdict.model.latency_mean_us) / 1_000.0;
    let than = if millis > 0.0 { "shorter" } else { "LONGER" };
    format!(
        "Its operations took {:.2} ms {than} than those of {rival} as clients saw them.",
        millis.abs()
    )
}

fn distance(model: &PolicyResult, optimum: &HeadRoom) -> String {
    format!(
        "The round trip to the home averaged {} ms. With perfect forecasts ({}) it would be {} ms.",
        millis(model.rtt_mean_us),
        optimum.name,
        millis(optimum.rtt_mean_us)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Catalogue;
    use crate::report::figures::tests::sample;

    #[test]
    fn a_win_is_told_with_its_margin() {
        let findings = sample().findings();
        assert_eq!(findings.len(), 7);
        assert!(
            findings[2].contains("3.0 points more") && findings[2].contains("hour-of-day"),
            "{findings:?}"
        );
        assert!(findings[3].contains("0.90 ms shorter"), "{findings:?}");
        assert!(
            findings[4].contains("0.90 ms shorter than those of hour-of-day"),
            "{findings:?}"
        );
        assert!(
            findings[5].contains("9.50 ms. With perfect forecasts (per-window oracle) it would be 4.10 ms"),
            "{findings:?}"
        );
        assert!(
            findings[6].contains("within 1.0 points") && findings[6].contains("within 0.25 ms"),
            "{findings:?}"
        );
    }

    #[test]
    fn latency_is_compared_with_the_fastest_policy_not_the_nearest() {
        let mut report = sample();
        assert!(report.headline()[0].ends_with("ratio 0.97."));
        let far_but_fast = PolicyResult {
            rtt_mean_us: 16_000.0,
            latency_mean_us: 17_000.0,
            ..PolicyResult::default()
        };
        report.policies.insert(PolicyName::StaticMajority, far_but_fast);
        let text = [report.headline(), report.findings()].concat().join(" ");
        for part in [
            "17.00 ms under static-majority",
            "ratio 1.50, NOT faster",
            "200 home moves, 5 replicas copied (7.5 MB), 5.5 copies per shard",
            "8.50 ms LONGER than those of static-majority",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn a_defeat_a_tie_and_losses_are_not_hidden() {
        let mut report = sample();
        let best = PolicyResult {
            local_access_ratio: 0.9,
            rtt_mean_us: 100.0,
            ..PolicyResult::default()
        };
        report.policies.insert(PolicyName::LastWindow, best);
        (report.lost_writes, report.errors) = (2, 3);
        let findings = report.findings();
        assert!(findings[0].starts_with("LOST: 2 "), "{findings:?}");
        assert!(findings[1].starts_with("FAILED: 3 "), "{findings:?}");
        assert!(
            findings[2].contains("did NOT beat last-window: it served 25.0 points fewer"),
            "{findings:?}"
        );
        assert!(findings[3].contains("NOT the shortest"), "{findings:?}");

        report.policies.insert(PolicyName::BurnModel, best);
        let verdict = Verdict::of(&report).unwrap();
        assert!(
            !verdict.is_most_local() && !verdict.is_nearest(),
            "a tie is no win"
        );
    }

    #[test]
    fn without_the_model_or_without_rivals_there_is_no_verdict() {
        let mut report = sample();
        let results = [(PolicyName::BurnModel, PolicyResult::default())];
        report.policies = results.into_iter().collect();
        report.details.predictions = Catalogue::default();
        assert_eq!(Verdict::of(&report), None);
        assert_eq!(report.findings().len(), 2, "nothing was expected of nothing");
    }
}
