// Migrations, and the forecaster with its track record.

import { badge, bytes, clock, count, duration, el, meter, note, percent, sentence, shardLink, show, table } from "./dom.js";

const KINDS = {
  move: "replica move", home: "home move", add: "new voter", remove: "voter removal", shift: "vote shift",
  addstandby: "new standby", removestandby: "standby removal", recover: "forced recovery",
};
const STEPS = { CatchingUp: "Catching up", CleaningDst: "Cleaning target" };

export const kindName = (kind) => KINDS[kind] ?? kind;

export function trialGain({ predicted_micros, measured_micros, windows }) {
  const predicted = `predicted gain ${duration(predicted_micros)}`;
  if (!windows) return `${predicted} per window, not measured yet`;
  const measured = el(measured_micros > 0 ? "strong.good" : "strong.warn", duration(measured_micros));
  return [predicted, ", measured ", measured, ` in ${count(windows, "window")}`];
}

export function showBalancer(overview, topology) {
  const rows = overview.migrations.map((progress) => migration(progress, topology));
  show("migrations", (overview.status.balancer?.backlog ?? []).map(backlog),
    rows.length ? rows : note("No migrations yet."));
  show("model", forecaster(overview.status.balancer), trackRecord(overview.records), models(overview.models));
}

function backlog({ origin, moves, bytes: size, left_ms }) {
  return el("p", badge("active", origin), ` ${count(moves, "move")} and ${bytes(size)} left`,
    left_ms > 0 && `, about ${duration(left_ms * 1000)}`);
}

function migration({ status, why, earlier_home, steps, trial, predicted_gain_micros }, topology) {
  const lastTone = !status.ended_ms ? "active" : status.state === "Done" ? "good" : "bad";
  const step = ({ state, at_ms }, index) => {
    const next = steps[index + 1];
    return el("li", badge(next ? "muted" : lastTone, STEPS[state] ?? state,
      next ? ` ${duration((next.at_ms - at_ms) * 1000)}` : !status.ended_ms && "…"));
  };
  const movesHome = ["home", "shift"].includes(status.kind);
  const from = status.from_host || (movesHome && earlier_home !== status.to_host ? earlier_home : 0);
  const gain = trial ? trialGain(trial)
    : predicted_gain_micros !== 0 && `predicted gain ${duration(predicted_gain_micros)}`;
  return el("div.migration",
    el("div.toolbar",
      el("span", el("strong", shardLink(status.shard_id)), ` ${kindName(status.kind)}`,
        from > 0 && [" from ", topology.hostLabel(from)],
        status.to_host > 0 && [" to ", topology.hostLabel(status.to_host)]),
      el("small", `#${status.migration_id} · ${clock(status.started_ms)}`)),
    el("div.toolbar", el("ol.steps", steps.map(step)), el("span", gain)),
    status.copy && copyProgress(status.copy),
    status.waits_for && note(`Waiting for ${status.waits_for}`),
    note(sentence(why)));
}

function copyProgress({ done_bytes, total_bytes, left_ms }) {
  return el("div", meter(done_bytes / total_bytes),
    note(`Copied ${bytes(done_bytes)} of ${bytes(total_bytes)}`, left_ms > 0 && `, ${duration(left_ms * 1000)} left`));
}

function forecaster(balancer) {
  if (!balancer) return note("No recent report from the controller.");
  return [
    el("p", balancer.forecaster ? ["The forecast from ", el("strong", balancer.forecaster), " is in charge"]
      : "Nothing forecasts", "."),
    note(sentence(balancer.reason)),
  ];
}

function trackRecord(records) {
  const rows = records.map((record) => [
    [record.model || record.policy,
      record.model && record.model !== record.policy && el("div.muted", `under ${record.policy}`),
      record.origin === "balance" && el("div.muted", "for balance"),
      record.distrusted_since_ms > 0 && badge("bad", "suspended")],
    [record.moves, record.shadows > 0 && el("div.muted", `${record.shadows} simulated`)],
    duration(record.predicted_micros),
    [duration(record.measured_micros),
      record.predicted_micros > 0 &&
        el("div.muted", percent(record.measured_micros / record.predicted_micros))],
  ]);
  return [
    el("h3", "Latency saved ", el("small", "summed over accesses")),
    rows.length ? table(["Based on", "Moves", "Predicted", "Measured"], rows)
      : note("No move was measured yet."),
  ];
}

function models({ models, active }) {
  const rows = models.map((model) => [
    [el("code", model.version), " ", model.version === active && badge("good", "active")],
    (model.nll_micronats / 1e6).toFixed(3),
    (model.ewma_nll_micronats / 1e6).toFixed(3),
  ]);
  return [
    el("h3", "Trained models ", el("small", "held-out log loss; lower is better")),
    rows.length ? table(["Version", "Model", "Moving average"], rows) : note("The cluster stores no model."),
  ];
}
