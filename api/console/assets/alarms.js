// What is wrong, by kind, with what to do about it.

import { badge, clock, count, el, keyRange, note, sentence, shardLink, show } from "./dom.js";

const TITLES = {
  NOCONTROLLER: () => "The cluster has no controller",
  UNAVAILABLE: ({ shards }) => `${count(shards, "shard")} unavailable`,
  HOSTDOWN: ({ total }) => `${count(total, "host")} down`,
  UNDERREPLICATED: ({ shards, total }) =>
    `${[total > shards && "The placement group", shards && count(shards, "shard")].filter(Boolean).join(" and ")}` +
    " under-replicated",
  RULE: ({ total }) => `${count(total, "rule")} not met`,
  RESTORING: () => "A restore is unfinished",
  QUOTA: ({ total }) => `${count(total, "keyspace")} full`,
  NEARQUOTA: ({ total }) => `${count(total, "keyspace")} nearly full`,
  SNAPSHOT: () => "Snapshots keep failing",
  NOSPACE: ({ total }) => `${count(total, "host")} out of disk space`,
  NOMEMORY: ({ total }) => `${count(total, "host")} out of memory`,
  SHARE: ({ total }) => `A tenant has its share of ${count(total, "host")}`,
  MOVES: ({ total }) => `${count(total, "shard")} failing to move`,
  CAPACITY: ({ total }) => `${count(total, "host")} at capacity`,
  POSTPONED: ({ total }) => `${count(total, "job")} waiting for disk space`,
  SHARDCAP: () => "Shards are no longer split",
  OWNSHARDS: () => "Large entities are running out of shards",
  REQUESTIDS: ({ total }) => `${count(total, "shard")} full of request ids`,
  SLOWDISK: ({ total }) => `${count(total, "disk")} stalled`,
  DEGRADED: ({ total }) => `${count(total, "host")} degraded`,
  EXPOSED: ({ total }) => `${count(total, "host")} open to anyone`,
  CLOCK: ({ total }) => `${count(total, "clock")} wrong`,
  CORRUPT: ({ total }) => `${count(total, "replica")} corrupt`,
  STUCK: ({ total }) => `${count(total, "replica")} stuck in a merge`,
  RTT: () => "The file of round trips is faulty",
};

/** How many shards have an alarm of this kind. */
export const shardsWith = ({ alarms }, kind) => alarms.find((group) => group.kind === kind)?.shards ?? 0;

export function showAlarms({ alarms, alarms_omitted, hosts, stale }) {
  const isKnown = !stale && hosts.every((host) => host.reachable);
  show("alarms",
    alarms.map(card),
    alarms_omitted > 0 && note(`The hosts' replies had no room for ${count(alarms_omitted, "more alarm")}.`),
    !alarms.length && (isKnown ? el("div.alarm.good", "No alarms.")
      : el("div.alarm.warn", "No alarms so far, but not all hosts have answered.")));
}

function card(group) {
  const { kind, critical, advice, total, rows } = group;
  const tone = critical ? "bad" : "warn";
  const row = ({ host_id, shard_id, keys, detail }) => el("p",
    host_id > 0 && kind !== "RULE" && `Host ${host_id} · `,
    shard_id > 0 && [shardLink(shard_id), keys && [" ", el("code", keyRange(keys))], " · "],
    detail);
  return el(`div.alarm.${tone}`,
    el("div",
      el("h2", TITLES[kind]?.(group), " ", badge(tone, kind), " ",
        el("small.name", `since ${clock(Math.min(...rows.map((alarm) => alarm.since_ms)))}`)),
      advice && el("p", sentence(advice))),
    Object.assign(el("div.rows", rows.map(row),
      total > rows.length && note(sentence(`\`godwit admin alarms\` lists all ${total}`))), { tabIndex: 0 }));
}
