// What the placement saves and costs: waits by the clients' region, the latest moves, and bytes between regions.

import { chart, COLORS } from "./charts.js";
import { byId, bytes, clock, count, duration, el, keyRange, note, percent, sentence, shardLink, show, styled, sum, table }
  from "./dom.js";

const PURPOSES = ["replication", "standbys", "moves", "forwarded", "control"];
const MOVES_MAX = 10;
/** A smaller saving is not worth a weaker survival goal. */
const ZONE_SAVING_MICROS_MIN = 1000;

const perSecond = (rate) => `${bytes(rate)}/s`;
const regionName = (region) => region || "zones without hosts";
const mean = (rows, field) => sum(rows, field) / sum(rows, "accesses");

/** The mean waits of the recent accesses; null without any. */
export function meanWaits({ status }) {
  const account = status.balancer?.account;
  if (!account || !sum(account.recent, "accesses")) return null;
  const [actual, oneRegion, zoneGoal] =
    ["actual", "one_region", "zone_goal"].map((layout) => mean(account.recent, `${layout}_micros`));
  return { actual, oneRegion, zoneGoal, region: account.one_region };
}

export function showAccount(overview, history, topology) {
  const account = overview.status.balancer?.account;
  show("waits", waits(overview, account, topology), waitCharts(history, topology));
  show("followed", followed(overview, topology));
  byId("traffic").parentElement.hidden = topology.regions.length < 2;
  show("traffic", trafficChart(history), account && pairs(account, topology));
}

function waits(overview, account, topology) {
  const all = meanWaits(overview);
  if (!account) return note("No recent account from the controller.");
  const span = duration(account.span_ms * 1000);
  if (!all) return note(`No accesses in the last ${span}.`);
  const top = Math.max(...account.recent.flatMap((row) =>
    [mean([row], "actual_micros"), mean([row], "one_region_micros")]));
  const cell = (micros, background) => el("div.measure",
    el("span", duration(micros)), el("div.bar", styled("div", { width: percent(micros / top), background })));
  const rows = account.recent.map((row) => [
    topology.label(row.region, regionName(row.region)),
    percent(row.accesses / sum(account.recent, "accesses")),
    cell(mean([row], "actual_micros"), topology.color(row.region)),
    ...all.region ? [cell(mean([row], "one_region_micros"), "var(--muted)")] : [],
  ]);
  const compared = all.region ? [["With all homes in ", el("bdi", all.region)]] : [];
  return [
    table(["Clients in", "Accesses", `Mean of the last ${span}`, ...compared], rows),
    zoneGoal(account, all),
  ];
}

function zoneGoal({ zone_exposed_shards: exposed }, { actual, zoneGoal }) {
  return exposed != null && actual - zoneGoal >= ZONE_SAVING_MICROS_MIN && note(sentence(
    `with the survival goal \`zone\`, clients would wait ${duration(zoneGoal)}. In return, a shard is unavailable ` +
    "while its home's region is down, and loses its latest writes if that region never returns" +
    (exposed ? `. ${count(exposed, "shard")} would no longer survive the loss of a region` : "")));
}

function waitCharts({ waits, step_s }, topology) {
  const line = (name, color, value) => ({ name, color, values: waits.map((point) => (point && value(point)) ?? null) });
  const regions = [...new Set(waits.flatMap((point) => point?.regions.map(([region]) => region) ?? []))].sort();
  const byRegion = regions.map((region) =>
    line(regionName(region), topology.color(region), (point) => new Map(point.regions).get(region)));
  const layouts = [
    line("as placed", COLORS.blue, (point) => point.actual),
    line("in one region", COLORS.gray, (point) => point.one_region),
  ];
  return regions.length > 0 && el("div.columns.below",
    chart("By region", byRegion, duration, step_s),
    topology.regions.length > 1 && chart("All clients", layouts, duration, step_s));
}

function followed({ followed, entity_moves }, topology) {
  const place = (host) => topology.label(topology.placeOf(host), topology.placeOf(host) ?? `Host ${host}`);
  const ofShard = ({ shard_id, shard, from_host, to_host, why }) => {
    const isNear = topology.placeOf(from_host) === topology.placeOf(to_host);
    const label = (host) => (isNear ? topology.hostLabel(host) : place(host));
    return [[shardLink(shard_id), " ", shard && el("code", keyRange(shard))], label(from_host), label(to_host), why];
  };
  const ofEntities = ({ collection, from, to, moves }) => [
    ["An entity of ", el("code", collection)], topology.label(from), topology.label(to),
    `it was used from there${moves > 1 ? `. ${moves.toLocaleString("en")} have moved this way` : ""}`,
  ];
  const rows = [...followed, ...entity_moves].sort((a, b) => b.at_ms - a.at_ms).slice(0, MOVES_MAX).map((move) => {
    const [subject, from, to, why] = move.collection ? ofEntities(move) : ofShard(move);
    return el("div.followed",
      el("p", subject, " moved from ", from, " to ", to), note(clock(move.at_ms), " · ", sentence(why)));
  });
  return rows.length ? rows : note("No shard or entity has had to follow its clients yet.");
}

function trafficChart({ traffic, step_s }) {
  const lines = PURPOSES.map((name, index) =>
    ({ name, color: Object.values(COLORS)[index], values: traffic.map((point) => point?.[name] ?? null) }));
  return chart("By purpose", lines, perSecond, step_s);
}

function pairs({ traffic, span_ms }, topology) {
  const rows = traffic.map((pair) => [
    [topology.label(pair.from), " → ", topology.label(pair.to)],
    ...PURPOSES.map((purpose) => el("span.name", bytes(Math.round(pair[purpose] * 1000 / span_ms)))),
  ]);
  return el("div.scrolls", table([`Per second, last ${duration(span_ms * 1000)}`, ...PURPOSES], rows));
}
