// The list of busiest shards, and one shard in detail.

import { kindName, trialGain } from "./balancer.js";
import { health } from "./cluster.js";
import { amount, clock, duration, el, keyRange, link, note, sentence, shardLink, shares, show, sum, table }
  from "./dom.js";

const ALTERNATIVES_MAX = 4;

export function showBusiest({ busiest }, topology) {
  show("busiest", table(["Shard", "First key", "Home", "Per s"], busiest.map((shard) => [
    shardLink(shard.shard_id),
    el("code", shard.keyspace || shard.name ? keyRange(shard) : shard.start || "(first key)"),
    topology.label(topology.placeOf(shard.home), shard.home ? `Host ${shard.home}` : "none"),
    amount(shard.rate),
  ])));
}

/** `shard` is null if it does not exist, `plan` until the planner has answered, and `search` unless one led here. */
export function showShard(id, shard, plan, search, topology) {
  const title = el("div.toolbar",
    el("h2", `Shard ${id} `, shard && el("code.muted", keyRange(shard))), link("#all", "Close"));
  if (!shard) return show("shard", title, note("There is no such shard. It may have been merged."));
  const pending = (!plan || plan.error !== undefined) &&
    note(plan ? `The planner did not answer: ${plan.error}` : "Asking the planner…");
  const scores = plan?.affinities?.length ? plan.affinities : shard.affinities;
  show("shard", title, search && found(search), el("div.columns",
    el("div", el("h3", "Replicas"), replicas(shard, topology),
      shard.holders_reason && note(sentence(`Read leases: ${shard.holders_reason}`)),
      el("h3", "Accesses now"), origins(shard, topology), splits(plan)),
    el("div", el("h3", "Forecast"), pending || forecast(plan),
      el("h3", "Affinity scores ", el("small", "expected share of accesses")), affinities(scores, topology)),
    el("div", el("h3", "Planner"), pending ? pending.cloneNode(true) : explanation(plan, topology))));
}

function found({ kind, query, hint, region, pinned, unavailable, reason, at_ms }) {
  const name = el("code", el("bdi", query));
  if (kind === "keyspace") return el("p.found", name, " is a keyspace, which this shard holds.");
  if (kind === "key") {
    return el("p.found", name, " was taken as a plain key, which belongs to this shard.",
      hint && el("strong.warn", " Did you mean ", el("code", el("bdi", hint)), "?"));
  }
  return el(`p.found.entity.${unavailable ? "bad" : ""}`, name, " is in ", el("strong", el("bdi", region)),
    pinned ? ", pinned. " : ", not pinned. ",
    sentence(pinned && !unavailable ? "it stays there, wherever it is used" : reason),
    el("small", ` As of ${clock(at_ms)}`));
}

function replicas(shard, topology) {
  return table(["Host", "Role", "Health"], shard.replicas.map(({ host_id, role }) => [
    topology.hostLabel(host_id),
    host_id === shard.home ? el("strong", "home") : [role, shard.holders.includes(host_id) && ", read lease"],
    topology.hosts.has(host_id) && health(topology.hosts.get(host_id)),
  ]));
}

function splits(plan) {
  const made = [["Start", plan?.start_split], ["End", plan?.end_split]].filter(([, split]) => split?.cause);
  return made.length > 0 && [el("h3", "Why it was split"), made.map(([edge, { cause, reason }]) =>
    el("p", `${edge}: `, el("strong", cause), reason && `, ${reason}`))];
}

function origins({ origins }, topology) {
  if (!origins.length) return note("No recent accesses.");
  return shares(origins.map(({ zone, rate }) => [
    [el("bdi", zone), el("small", ` ${amount(rate)}/s`)],
    rate / sum(origins, "rate"),
    topology.color(topology.placeOfZone(zone)),
  ]));
}

function affinities(scores, topology) {
  if (!scores.length) return note("No scores yet. They follow a window with accesses.");
  return shares(scores.map(({ host_id, score_ppm }) =>
    [topology.hostLabel(host_id), score_ppm / 1e6, topology.color(topology.placeOf(host_id))]));
}

function forecast(plan) {
  const accesses = plan.accesses_milli / 1000;
  if (!accesses) return note("No accesses are forecast for this window.");
  return el("p", `The forecast from ${plan.model} is `, el("strong", amount(accesses)),
    " accesses in this window, with a mean network latency of ",
    el("strong", duration(plan.cost_micros / accesses)), ".");
}

function explanation(plan, topology) {
  const target = (move) => move.to_host > 0 && [" to ", topology.hostLabel(move.to_host)];
  const options = [
    ...plan.homes.map((place) => ({ ...place, what: "Home" })),
    ...plan.replicas.map((place) => ({ ...place, what: "Replica" })),
  ].slice(0, ALTERNATIVES_MAX);
  const last = plan.trials[0] ?? plan.verdicts[0];
  return [
    plan.moves.map((move) =>
      el("p", `Proposes a ${kindName(move.kind)}`, target(move), ". ", sentence(move.reason))),
    plan.blocked.map((move) => el("p", "Holds back a move", target(move), `: ${move.constraint}.`)),
    !plan.moves.length && !plan.blocked.length && el("p", "Proposes no move."),
    plan.paused.length > 0 && el("p.warn", `Paused: ${plan.paused.join(", ")}.`),
    plan.shadowed.length > 0 && el("p.warn", `Recorded but not executed: ${plan.shadowed.join(", ")}.`),
    options.length > 0 && table(["Alternative", "Gain per window", "Cost"], options.map((place) => [
      [`${place.what} on `, topology.hostLabel(place.host_id), el("div.muted", place.constraint)],
      el("span.name", duration(place.gain_micros)),
      el("span.name", duration(place.cost_micros)),
    ])),
    last && note("Last move: ", trialGain(last)),
  ];
}
