// Recent events, rules, keyspaces, tenants and collections.

import { amount, bytes, clock, count, duration, el, link, meter, note, sentence, show, table } from "./dom.js";

const lastState = (detail) => detail.replace(/^\w+ -> (\w+) ?/, (_, state) => `${state.toLowerCase()}, `)
  .replace(/, $/, "");
const withCause = (detail) => detail.replace(/,? requested by an/, ", as requested by an");
const EVENTS = {
  Bootstrapped: () => "The cluster was created",
  HostJoined: ({ host_id, detail }) => `Host ${host_id} joined ${detail}`,
  HostRejoined: ({ host_id, detail }) => `Host ${host_id} started ${detail.replace(/, was \w+$/, "")}`,
  HostState: ({ host_id, detail }) => `Host ${host_id} is ${lastState(detail)}`,
  Admission: ({ host_id, detail }) => `Host ${host_id} is ${lastState(detail)}`,
  HostDecommissioned: ({ host_id }) => `Host ${host_id} was decommissioned`,
  ControlTaken: ({ host_id }) => `Host ${host_id} became the controller`,
  RulesSet: ({ detail }) => `The rules changed: ${withCause(detail)}`,
  LimitsSet: ({ detail }) => `The limits changed: ${withCause(detail)}`,
};
const READS = {
  READ_RULE_INDEX: "are read at the home, which asks a quorum",
  READ_RULE_LOCAL: "are read by lease, where the planner places one",
  READ_RULE_EVERYWHERE: "are read by lease at every voter",
};
const GOALS = { SURVIVE_ZONE: "a zone", SURVIVE_REGION: "a region" };

export function showTables(overview, topology) {
  show("events", overview.events.length ? overview.events.map(event) : note("No recent events."));
  show("rules", overview.rules ? rules(overview.rules) : note("No host has reported the rules."),
    atRisk(overview.status.balancer?.account));
  show("keyspaces", keyspaces(overview, topology));
  show("tenants", tenants(overview));
  show("collections", collections(overview));
  document.getElementById("collections").parentElement.hidden = !overview.collections.length;
}

function tenants({ tenants }) {
  if (!tenants.length) return note("No host reports its tenants.");
  const rows = tenants.map(({ name, stored_bytes, reserved_bytes, connections, watches, work_per_s }) => [
    name ? el("bdi", name) : el("span.muted", "others"),
    bytes(stored_bytes),
    bytes(reserved_bytes),
    amount(connections),
    amount(watches),
    bytes(work_per_s),
  ]);
  return table(["Tenant", "Stored", "Reserved", "Connections", "Watches", "Work per s"], rows);
}

function collections({ collections, silent_hosts }) {
  const rows = collections.map(({ name, local, remote, moves, own_shards, too_large, rule, ...census }) => [
    name,
    entities(census),
    (local + remote).toLocaleString("en"),
    local + remote ? `${(100 * local / (local + remote)).toFixed(1)}%` : "",
    moves.toLocaleString("en"),
    own_shards.toLocaleString("en"),
    too_large.toLocaleString("en"),
    rule ? sentence(rule) : "",
  ]);
  const headings = ["Collection", "Entities by region", "Accesses", "Served locally", "Moves", "Own shards", "Refused as too large", "Move criterion"];
  const silent = silent_hosts.map(({ host_id, age_s }) =>
    `host ${host_id} (${age_s === null ? "never heard" : `last heard ${duration(age_s * 1e6)} ago`})`);
  // On a narrow screen each cell is a line, under its heading.
  const labelled = (row) => row.map((cell, column) => el("td", el("small.label", `${headings[column]} `), el("div", cell)));
  return [
    table(headings, rows.map(labelled)),
    silent.length > 0 && el("p.warn", `These figures lack what is new at ${silent.join(", ")}.`),
  ];
}

function entities({ regions, count_age_s, count_error }) {
  return [
    regions?.map(({ region, closed, entities }) =>
      el("div", el("bdi", region), closed && " (closed)", `: ${entities.toLocaleString("en")}`)),
    regions && el("div.muted", `counted ${count_age_s ? `${duration(count_age_s * 1e6)} ago` : "just now"}`),
    count_error !== null ? el("div.warn", `Cannot count now: ${count_error}`) : !regions && el("span.muted", "Counting…"),
  ];
}

function event(entry) {
  const { what, shard_id, host_id, detail, at_ms } = entry;
  const subject = shard_id ? `Shard ${shard_id}: ` : host_id ? `Host ${host_id}: ` : "";
  return el("p", el("small", clock(at_ms)), " ", sentence(EVENTS[what]?.(entry) ?? subject + detail));
}

function rules({
  survive, replication_factor, standbys_max, prefixes, kept_together, reads, prefix_reads, prefix_goals, prefix_count,
}) {
  const keys = (prefix) => (prefix ? ["Keys under ", el("code", prefix)] : "All keys");
  const demands = ({ regions, home_region }) => [
    regions.length && `stay in ${regions.join(", ")}`,
    home_region && `have their home in ${home_region}`,
  ].filter(Boolean).join(" and ");
  return [
    el("p", `Each shard has ${count(replication_factor, "voter")} and up to ${count(standbys_max, "standby")}.`),
    el("p", GOALS[survive] ? `Shards must survive the loss of ${GOALS[survive]}.` : "No survival goal is set."),
    prefix_goals.map((rule) => el("p", keys(rule.prefix), ` must survive the loss of ${GOALS[rule.survive]}.`)),
    prefixes.filter(demands).map((rule) => el("p", keys(rule.prefix), ` ${demands(rule)}.`)),
    kept_together.map((prefix) => el("p", keys(prefix), " stay in one shard.")),
    READS[reads] && el("p", `By default, keys ${READS[reads]}.`),
    prefix_reads.map(({ prefix, rule }) => el("p", keys(prefix), ` ${READS[rule]}.`)),
    prefix_count > prefixes.length + kept_together.length + prefix_reads.length + prefix_goals.length &&
      note(sentence("`godwit admin rules` lists all")),
  ];
}

function atRisk(account) {
  if (!account?.at_risk.length) return [];
  const rows = account.at_risk.map(({ shard_id, used_from, region, remedy }) => [
    link(`#shard=${shard_id}`, `${shard_id}`),
    used_from.join(", "),
    region,
    remedy.startsWith("godwit") ? el("code", remedy) : remedy,
  ]);
  return [
    el("p.warn", `The loss of one region would stop ${count(account.at_risk_count, "shard")} that several regions use.`),
    table(["Shard", "Used from", "Stops without", "Remedy"], rows),
  ];
}

function keyspaces({ keyspaces, keyspace_count }, topology) {
  if (!keyspace_count) return note("No keyspaces.");
  const rows = keyspaces.map(({ name, shard_id, home, size, rate }) => [
    link(`#shard=${shard_id}`, name),
    home ? topology.hostLabel(home) : "none",
    size ? [el("span.name", bytes(size.used_bytes)), " ", el("span.name", `of ${bytes(size.quota_bytes)}`)] :
      el("span.warn", "not reported"),
    size && meter(size.used_bytes / size.quota_bytes),
    amount(rate),
  ]);
  return [
    table(["Keyspace", "Home", "Size", "Quota used", "Per s"], rows),
    keyspace_count > rows.length && note(sentence(`\`godwit keyspace list\` lists all ${keyspace_count}`)),
  ];
}
