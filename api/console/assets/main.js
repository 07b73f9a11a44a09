// Polling, navigation and the staleness banner.

import { showAccount } from "./account.js";
import { showAlarms } from "./alarms.js";
import { showBalancer } from "./balancer.js";
import { showCharts } from "./charts.js";
import { showCluster, Topology } from "./cluster.js";
import { badge, byId, duration, el, show } from "./dom.js";
import { HeatMap } from "./heat.js";
import { showBusiest, showShard } from "./shard.js";
import { showTables } from "./tables.js";

const [REFRESH_MS, TIMEOUT_MS, PLAN_TIMEOUT_MS] = [1000, 5000, 15000];
const ALL_SHARDS = "0/0";

let zoom = ALL_SHARDS;
let confirmedAt = null;
let latestRefresh = 0;
let plan = { shard: null, reply: null };
let search = null;
let latestSearch = 0;
/** The shard panel, at the top of the page, is yet to be brought into view. */
let isOpening = false;

const selectedShard = () => location.hash.match(/^#shard=(\d+)$/)?.[1];

const heatMap = new HeatMap((band) => {
  if (band.count === 1) location.hash = `shard=${band.shard_id}`;
  else zoomTo(`${band.first}/${band.first + band.count}`);
});

async function api(path, timeout = TIMEOUT_MS) {
  const response = await fetch(`api/${path}`, { signal: AbortSignal.timeout(timeout) });
  if (response.status === 404) return null;
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function refresh() {
  const [number, id] = [++latestRefresh, selectedShard()];
  const requests = [api("overview"), api(`heat/${byId("span").value}/${zoom}`), id && api(`shard/${id}`)];
  try {
    const [overview, heat, shard] = await Promise.all(requests);
    if (number !== latestRefresh) return;
    const topology = new Topology(overview.hosts);
    showAlarms(overview);
    showAccount(overview, heat, topology);
    showCharts(heat);
    showCluster(overview, topology);
    showTables(overview, topology);
    showBusiest(overview, topology);
    showBalancer(overview, topology);
    heatMap.draw(heat, topology);
    byId("shard").hidden = !id;
    const found = search && String(search.shard_id) === id ? search : null;
    if (id) showShard(id, shard, plan.shard === id ? plan.reply : null, found, topology);
    if (id && isOpening) scrollTo({ top: 0 });
    isOpening = false;
    confirmedAt = overview.age_s === null ? null : Date.now() - overview.age_s * 1000;
    showFreshness(overview.stale);
  } catch (error) {
    // The console's own host may be the one that failed.
    document.querySelector(".alarm.good")?.remove();
    showFreshness(`The console does not answer (${error.message}).`);
  }
}

/** Separate from `refresh`, because the planner may take seconds. */
async function refreshPlan() {
  const shard = selectedShard();
  if (!shard) return;
  const reply = await api(`plan/${shard}`, PLAN_TIMEOUT_MS).catch((error) => ({ error: error.message }));
  plan = { shard, reply };
}

function showFreshness(problem) {
  show("freshness", problem ? badge("warn", "Stale") : badge("good", "Live"));
  byId("stale").hidden = !problem;
  show("stale", problem && [
    el("strong", "This data is stale. "), problem,
    confirmedAt && ` Last confirmed ${duration((Date.now() - confirmedAt) * 1000)} ago.`,
  ]);
}

function zoomTo(shards) {
  zoom = shards;
  byId("zoom-out").hidden = zoom === ALL_SHARDS;
  refresh();
}

/** The UTF-8 bytes of a key in hexadecimal, with \xNN for any byte, as the page prints keys. */
function keyToHex(text) {
  const hex = (part) => [...new TextEncoder().encode(part)].map((byte) => byte.toString(16).padStart(2, "0"));
  return text.split(/\\x([0-9a-f]{2})/i).flatMap((part, index) => (index % 2 ? part : hex(part))).join("");
}

/** The `shard_id` of "#id", or of a key, a keyspace or an entity with its `kind`. An entity comes with its explanation. */
async function find(query) {
  const [hex, shard_id] = [keyToHex(query), query.trim().match(/^#(\d+)$/)?.[1]];
  if (shard_id) return { shard_id };
  const located = await api(`locate/${hex}`);
  if (!located) throw new Error("the console does not know the shards yet");
  if (located.kind !== "entity") return { ...located, query };
  const reply = await api(`entity/${hex}`, PLAN_TIMEOUT_MS) ?? { refused: "there is no such collection" };
  if (reply.refused || !reply.shard_id) throw new Error(reply.refused || "the cluster did not answer");
  return { ...located, ...reply, query, at_ms: Date.now() };
}

async function repeat(task) {
  for (;;) {
    if (!document.hidden) await task();
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
  }
}

byId("span").onchange = refresh;
byId("zoom-out").onclick = () => zoomTo(ALL_SHARDS);
byId("find").onsubmit = async (event) => {
  event.preventDefault();
  const [number, query] = [++latestSearch, event.target.elements.query.value];
  const name = () => el("code", el("bdi", query));
  // The shard of an earlier search must not pass for the answer, meanwhile or after a failure.
  search = null;
  history.replaceState(null, "", "#all");
  latestRefresh++;
  byId("shard").hidden = true;
  show("find-problem", el("span.muted", "Searching for ", name(), "…"));
  const result = await find(query).catch((error) => ({ problem: error.message }));
  if (number !== latestSearch) return;
  show("find-problem", "problem" in result && el("span.warn", "Cannot find ", name(), ": ", el("bdi", result.problem)));
  search = result.kind ? result : null;
  if (result.shard_id) location.hash = `shard=${result.shard_id}`;
};
document.onvisibilitychange = refresh;
window.onhashchange = () => {
  isOpening = true;
  refresh();
};
repeat(refresh);
repeat(refreshPlan);
