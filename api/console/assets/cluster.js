// The summary, regions and the matrix of accesses.

import { meanWaits } from "./account.js";
import { shardsWith } from "./alarms.js";
import { amount, badge, bytes, count, duration, el, meter, note, percent, shares, show, styled, sum, table }
  from "./dom.js";

const PLACE_COLORS = ["#2f7ed8", "#17a589", "#9b59d0", "#d6568f", "#8a9a1b", "#3fb2d6", "#a9744f"];
const NO_PLACE_COLOR = "#8b95a5";

/** Groups hosts into places: regions, or zones if there is one region. A place has one color on the page. */
export class Topology {
  constructor(hosts) {
    const distinct = (field) => [...new Set(hosts.map((host) => host[field]))].sort();
    this.hosts = new Map(hosts.map((host) => [host.host_id, host]));
    this.zones = new Map(hosts.map((host) => [host.zone, host.region]));
    this.regions = distinct("region");
    this.level = this.regions.length > 1 ? "region" : "zone";
    this.places = distinct(this.level);
  }

  color(place) {
    return PLACE_COLORS[this.places.indexOf(place) % PLACE_COLORS.length] ?? NO_PLACE_COLOR;
  }

  placeOf(hostId) {
    return this.hosts.get(hostId)?.[this.level];
  }

  /** A zone without hosts is a place of its own. */
  placeOfZone(zone) {
    return (this.level === "region" && this.zones.get(zone)) || zone;
  }

  label(place, text = place) {
    return el("span.name", styled("span.dot", { background: this.color(place) }), el("bdi", text));
  }

  hostLabel(id) {
    return this.label(this.placeOf(id), [`Host ${id} `, el("small", this.hosts.get(id)?.zone)]);
  }
}

const isDown = (host) => ["down", "dead"].includes(host.state);
const isUp = (host) => host.reachable && !isDown(host);

export function health(host) {
  if (!isUp(host)) return badge("bad", isDown(host) ? host.state : "unreachable");
  return badge(host.state === "up" ? "good" : "warn", host.state);
}

export function showCluster(overview, topology) {
  const { cluster_id, version } = overview.status;
  show("identity", cluster_id && `cluster ${cluster_id} · version ${version}`);
  show("summary", summary(overview, topology));
  show("hosts", topology.regions.map((name) => region(name, overview, topology)));
  show("flows", matrix(overview, topology));
}

function summary(overview, topology) {
  const { hosts, shard_count, flows, status } = overview;
  const [lost, degraded] = ["UNAVAILABLE", "UNDERREPLICATED"].map((kind) => shardsWith(overview, kind));
  const tile = (title, figure, detail, tone = "") =>
    el("div.tile", el("small", title), el(`strong.${tone}`, figure), el("small", detail));
  const up = hosts.filter(isUp).length;
  const total = sum(flows, "rate");
  const share = (isLocal) => (total ? percent(sum(flows.filter(isLocal), "rate") / total) : "–");
  const inZone = share((flow) => flow.zone === topology.hosts.get(flow.host)?.zone);
  const inRegion = share((flow) => topology.zones.get(flow.zone) === topology.hosts.get(flow.host)?.region);
  const waits = meanWaits(overview);
  const saved = waits?.region ? waits.oneRegion - waits.actual : null;
  return [
    tile("Clients wait", waits ? duration(waits.actual) : "–", waits ? "for distance, on average" : "no recent accesses"),
    topology.regions.length > 1 && tile(saved < 0 ? "Placement adds" : "Placement saves",
      saved === null ? "–" : duration(Math.abs(saved)),
      saved === null ? "against one region" : `against ${duration(waits.oneRegion)} in one region`,
      saved > 0 ? "good" : ""),
    tile("Hosts up", `${up} of ${hosts.length}`, `in ${count(topology.regions.length, "region")}`,
      up < hosts.length ? "bad" : ""),
    tile("Shards available", up && !overview.alarms_omitted ? `${shard_count - lost} of ${shard_count}` : "–",
      `${degraded} of them with a voter missing`, lost ? "bad" : degraded ? "warn" : ""),
    tile("Served in the client's region", inRegion, total ? `of ${amount(total)} accesses/s; ${inZone} in its zone` : "no accesses"),
    tile("Migrations", status.migrations_active, "in progress"),
  ];
}

function resources({ cores, memory_bytes, memory_bytes_max, used_bytes, free_bytes, quota_bytes }) {
  const row = (name, used, limit) => [
    el("span", name), limit ? meter(used / limit) : el("span"),
    el("span", bytes(used), limit > 0 && ` of ${bytes(limit)}`),
  ];
  return el("div.shares.muted",
    cores !== null && [el("span", "CPU"), el("span"), el("span", `${cores.toFixed(2)} cores`)],
    memory_bytes > 0 && row("Memory", memory_bytes, memory_bytes_max),
    row("Disk", used_bytes, Math.min(used_bytes + free_bytes, quota_bytes || Infinity)));
}

function region(name, { hosts, flows, status, stale }, topology) {
  const members = hosts.filter((host) => host.region === name).sort((a, b) => a.zone.localeCompare(b.zone));
  const sent = sum(flows.filter((flow) => topology.zones.get(flow.zone) === name), "rate");
  return el("div",
    el("h3", topology.label(name)),
    shares([
      ["Accesses from here", sent / sum(flows, "rate"), topology.color(name)],
      ["Homes here", sum(members, "homes") / sum(hosts, "homes"), topology.color(name)],
    ]),
    el("div.members", members.map((host) => el("div.host",
      el("div.toolbar", el("strong", topology.hostLabel(host.host_id)), health(host)),
      el("div.muted", host.address, !stale && host.host_id === status.placement_leader && " · controller"),
      el("div.muted", `${count(host.homes, "home")} · ${count(host.replicas, "replica")}`),
      host.reachable && resources(host),
      host.reachable && !host.counted && el("div.warn", "Reports no access counts")))));
}

function matrix({ flows }, topology) {
  if (!flows.length) return note("No recent accesses.");
  const { level, places: columns } = topology;
  const from = (flow) => topology.placeOfZone(flow.zone);
  const to = (flow) => topology.placeOf(flow.host);
  const rows = [...new Set(flows.map(from))].sort().map((origin) => [
    topology.label(origin),
    ...columns.map((place) => {
      const rate = sum(flows.filter((flow) => from(flow) === origin && to(flow) === place), "rate");
      return rate < 0.05 ? el("td.muted", "–") : el(origin === place ? "td.good" : "td.warn", amount(rate));
    }),
  ]);
  return [
    table(["From \\ served in", ...columns], rows),
    note(`Green accesses stay in their ${level}. Amber ones cross to another.`),
  ];
}
