// The client against a real host.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { connect, text } from "godwit";
import type { Batch, Change, Fetch, Pair, Transaction } from "godwit";
import * as chat from "../examples/chat.ts";
import { path, startCluster, until } from "./dev.ts";

const { endpoint, stop } = await startCluster();
after(stop);
const timeoutMs = 90_000;
const db = connect(endpoint, { timeoutMs });
await db.collection("people").create();

const node = async (...args: string[]) => (await promisify(execFile)(process.execPath, args)).stdout;
const keysOf = (pairs: (Pair | Change)[]) => pairs.map(({ key }) => text(key));
const waiters = (name: string) => db.count(`${name}\0waiter/`);

async function nextWhere<T>(items: AsyncGenerator<T, void>, matches: (item: T) => unknown): Promise<T> {
  for (;;) {
    const { value, done } = await items.next();
    assert(!done);
    if (matches(value)) return value;
  }
}

for (const [kind, keys] of [
  ["plain keys", db],
  ["an entity", db.entity("people", "zoë")],
] as const) {
  test(`${kind}: bytes, empty values and large numbers survive`, async () => {
    const [key, value] = [
      Uint8Array.of(1, 0, 255),
      Uint8Array.from({ length: 300_000 }, (_, index) => index),
    ];
    await keys.put(key, value);
    assert.deepEqual(await keys.get(key, { mode: "index" }), value);
    await assert.rejects(keys.text(key), { reason: "NOT_TEXT" });
    await assert.rejects(keys.add(key, 1), { reason: "NOT_A_NUMBER", maybeApplied: false });
    assert.deepEqual(
      [await keys.delete(key), await keys.delete(key), await keys.get(key)],
      [true, false, undefined],
    );
    for (const string of ["", "\ufeffé🐦"]) {
      await keys.put("string", string);
      assert.equal(await keys.text("string"), string);
    }
    await keys.get("string", { mode: "stale", maxStalenessMs: 1_000 });
    await assert.rejects(keys.get("string", { mode: "fast" as "stale" }), { reason: "INVALID" });
    assert.equal(await keys.add("number", 2n ** 62n), 2n ** 62n);
    assert.equal(await keys.add("number", -1), 2n ** 62n - 1n);
    assert.equal(await keys.integer("number"), 2n ** 62n - 1n);
  });

  test(`${kind}: scans, appends and TTLs`, async () => {
    const log = [
      await keys.append("log/", "a"),
      await keys.append("log/", "b"),
      await keys.append("log/", "c"),
    ];
    const values = (pairs: Pair[]) => pairs.map(({ value }) => text(value)).join("");
    assert.equal(values(await keys.list("log/")), "abc");
    assert.equal(values(await keys.list("log/", { reverse: true, limit: 2 })), "cb");
    assert.equal(values(await keys.list("log/", { start: log[1], end: log[2] })), "b");
    assert.equal(await keys.count("log/", { start: log[1] }), 2);
    await keys.put("long", "", { ttlMs: 3_600_000 });
    assert((await keys.list("long"))[0]!.expiresAt! > new Date());
    await keys.put("short", "", { ttlMs: 0.2 });
    await until(async () => !(await keys.get("short")));
  });

  test(`${kind}: follow sends a copy, and watch resumes exactly`, async () => {
    await keys.put("feed/a", "1");
    const [feed, copy] = [keys.follow("feed/"), [] as Batch[]];
    const { resume } = await nextWhere(feed, (batch) => copy.push(batch) && batch.synced);
    await feed.return();
    assert.deepEqual([copy[0]!.reset, copy[0]!.resume], [true, undefined]);
    assert.deepEqual(keysOf(copy.flatMap(({ changes }) => changes)), ["feed/a"]);
    await keys.delete("feed/a");
    const abort = new AbortController();
    const watch = keys.watch("feed/", { resume, signal: abort.signal });
    const { changes } = await nextWhere(watch, (batch) => batch.changes.length);
    assert.deepEqual([keysOf(changes), changes[0]!.value], [["feed/a"], undefined]);
    const ended = nextWhere(watch, () => false);
    abort.abort();
    await assert.rejects(ended, { reason: "CANCELLED" });
  });
}

test("scans cross pages in both directions", async () => {
  const names = Array.from({ length: 1_100 }, (_, index) => `many/${String(index).padStart(4, "0")}`);
  for (let at = 0; at < names.length; at += 110) {
    await db.transact((tx) => names.slice(at, at + 110).forEach((name) => tx.put(name, "")));
  }
  assert.deepEqual(
    keysOf(await db.list("many/", { reverse: true, limit: 1_050 })),
    names.slice(50).reverse(),
  );
  assert.deepEqual(keysOf(await db.transact((tx) => tx.list("many/"))), names);
  const seen: Pair[] = [];
  for await (const pair of db.scan("many/", { snapshot: true }))
    if (seen.push(pair) === 1) await db.put("many/z", "");
  assert.deepEqual(keysOf(seen), names);
});

test("entities and collections", async () => {
  const pets = db.collection("pets");
  await assert.rejects(pets.entity("rex").get("age"), { reason: "UNKNOWN_COLLECTION" });
  await pets.create();
  const rex = db.withUser("ann").entity("pets", "rex", { passive: true });
  assert.deepEqual([await rex.locate(), await rex.create(), await rex.create()], [undefined, true, false]);
  await rex.put("age", "3");
  await rex.pin();
  const { region, pinned } = (await rex.locate())!;
  assert(pinned);
  await rex.moveTo(region);
  await rex.unpin();
  assert.deepEqual((await pets.entities().next()).value, { id: "rex", region, pinned: false });
  const rows = await Array.fromAsync(pets.scan({ snapshot: true }), ({ id, key }) => [id, text(key)]);
  assert.deepEqual(rows, [["rex", "age"]]);
  await assert.rejects(connect(endpoint, { origin: "mars", timeoutMs }).get("key"), { reason: "INVALID" });
  assert.deepEqual([await rex.destroy(), await rex.destroy()], [true, false]);
});

test("a transaction's reads see its earlier writes only", async () => {
  const appended = await db.transact(async (tx) => {
    const before = tx.text("own/a");
    tx.put("own/a", "1");
    tx.add("own/a", 2);
    tx.put("own/b", "");
    tx.deleteRange("own/", { start: "own/b" });
    const other = tx.entity("people", "own", { passive: true });
    const reads = [before, tx.integer("own/a"), tx.count("own/"), other.text("own/a")];
    assert.deepEqual(await Promise.all(reads), [undefined, 3n, 1, undefined]);
    const pending = other.append("log/", "x");
    assert.throws(() => pending.key, { reason: "USAGE" });
    return pending;
  });
  assert.equal(await db.entity("people", "own").text(appended.key), "x");
});

test("contending transactions lose no update", async () => {
  const increment = async (tx: Transaction) => tx.put("counter", String((await tx.integer("counter")) + 1n));
  await Promise.all(Array.from({ length: 6 }, () => db.transact(increment)));
  assert.equal(await db.text("counter"), "6");
});

test("neither a result nor an error comes from a stale read", async () => {
  const other = connect(endpoint, { timeoutMs });
  for (const throws of [false, true]) {
    await db.put("stale", "old");
    const outcome = db.transact(async (tx) => {
      const value = await tx.text("stale");
      if (value === "old") await other.put("stale", "new");
      if (!throws) return value;
      tx.put("stale", "discarded");
      throw new Error(`saw ${value}`);
    });
    assert.equal(await outcome.catch((error: Error) => error.message), throws ? "saw new" : "new");
    assert.equal(await db.text("stale"), "new");
  }
});

test("a refusal or another call's failure that follows from a stale read is retried", async () => {
  const other = connect(endpoint, { timeoutMs });
  const slips = [
    (tx: Transaction) => Promise.resolve(tx.entity("missing", "a").put("k", "")),
    () => other.get("k", { signal: AbortSignal.abort() }),
  ];
  for (const slip of slips) {
    await db.put("stale", "old");
    const value = await db.transact(async (tx) => {
      const value = await tx.text("stale");
      if (value === "old") await other.put("stale", "new").then(async () => void (await slip(tx)));
      return value;
    });
    assert.equal(value, "new");
  }
});

test("a lock does not wait for itself, and a resumed follow says that it is synced", async () => {
  const signal = AbortSignal.timeout(timeoutMs);
  const nested = db.lock("nested", () => db.lock("inner", () => db.lock("nested", () => {}, { signal })));
  await assert.rejects(nested, { reason: "USAGE" });
  let resume: string | undefined;
  for (const resets of [1, 0]) {
    const seen: Batch[] = [];
    for await (const batch of db.follow("resumed/", { resume, signal })) {
      if (seen.push(batch) && batch.synced) break;
    }
    resume = seen.at(-1)!.resume;
    assert.equal(seen.filter(({ reset }) => reset).length, resets);
  }
});

test("a misused transaction commits nothing", async () => {
  const usage = { reason: "USAGE" };
  const leaked = await db.transact((tx) => tx);
  assert.throws(() => leaked.put("slip", ""), usage);
  await assert.rejects(leaked.get("slip"), usage);
  await assert.rejects(
    db.transact((tx) => void [tx.put("slip", ""), tx.get("other")]),
    usage,
  );
  await assert.rejects(
    db.transact(() => db.withUser("ann").put("slip", "")),
    usage,
  );
  await assert.rejects(
    db.transact((tx) => tx.deleteRange("")),
    { reason: "INVALID" },
  );
  for (const bounds of [{ end: undefined }, { start: undefined }, { end: "" }, { end: new Uint8Array() }]) {
    await assert.rejects(
      db.transact((tx) => tx.deleteRange("slip", bounds)),
      { reason: "INVALID", message: /undefined or empty/ },
    );
  }
  const swallow = (tx: Transaction) =>
    tx
      .entity("none", "a")
      .get("key")
      .catch(() => tx.put("slip", ""));
  await assert.rejects(db.transact(swallow), { reason: "UNKNOWN_COLLECTION" });
  const slips = [() => db.put("slip", ""), () => db.lock("slip", () => {}), () => db.transact(() => {})];
  for (const slip of slips) {
    await assert.rejects(
      db.transact((tx) => tx.get("other").then(slip)),
      usage,
    );
  }
  assert.equal(await db.get("slip"), undefined);
});

test("writes whose replies are lost apply once", async () => {
  const seen = new Set<unknown>();
  const lossy: Fetch = async (url, init) => {
    const response = await fetch(url, init);
    if (seen.has(init.body)) return response;
    seen.add(init.body);
    await response.text();
    throw new TypeError("the reply was lost");
  };
  const unlucky = connect(endpoint, { timeoutMs, fetch: lossy });
  assert.equal(await unlucky.add("once", 1), 1n);
  await unlucky.lock("once-lock", () => unlucky.transact((tx) => tx.add("once", 1)), { ttlMs: 60_000 });
  assert.equal(await db.text("once"), "2");
});

test("a lock excludes others, and a cancelled waiter leaves", async () => {
  const [options, other] = [{ ttlMs: 120_000 }, connect(endpoint, { timeoutMs })];
  const first = await db.lock(
    "mutex",
    async (lock) => {
      await assert.rejects(
        db.lock("mutex", () => assert.fail(), { waitMs: 0 }),
        { reason: "LOCK_TAKEN" },
      );
      const abort = new AbortController();
      const cancelled = other.lock("mutex", () => assert.fail(), { ...options, signal: abort.signal });
      await until(async () => (await waiters("mutex")) === 1);
      abort.abort();
      await assert.rejects(cancelled, { reason: "CANCELLED" });
      assert.equal(await waiters("mutex"), 0);
      const next = other.lock("mutex", ({ token }) => token, options);
      await until(async () => (await waiters("mutex")) === 1);
      await db.transact((tx) => tx.require(lock));
      return { lock, next };
    },
    options,
  );
  assert(!first.lock.held && (await first.next) > first.lock.token);
});

test("a lost lock fences writes, and fails its call", async () => {
  const lost = { reason: "LOCK_LOST" };
  await assert.rejects(
    db.lock("lost", () => db.delete("lost"), { ttlMs: 120_000 }),
    lost,
  );
  let wasAborted = false;
  const fenced = db.lock(
    "fence",
    async (lock) => {
      await db.delete("fence");
      await db.transact((tx) => [tx.require(lock), tx.put("fenced", "")]).catch(() => undefined);
      wasAborted = lock.signal.aborted;
    },
    { ttlMs: 120_000 },
  );
  await assert.rejects(fenced, lost);
  assert.deepEqual([wasAborted, await db.get("fenced")], [true, undefined]);
});

test("the chat works", async () => {
  const output = await node(path("examples/chat.ts"), endpoint);
  assert.equal(output, "ann@example.org: hello\nann@example.org: hello | bob@example.org: hi\n");
  const team = await chat.signUp(db, "eve");
  await assert.rejects(chat.signUp(db, "eve"), /taken/);
  assert.equal(await chat.logIn(db, "eve"), team);
  await chat.post(db, team, "general", "eve", "first");
  const second = await chat.post(db, team, "general", "eve", "second");
  assert.deepEqual(
    (await chat.page(db, team, "general", second)).map(({ value }) => text(value)),
    ["eve: first"],
  );
  const index = chat.followWords(db);
  assert.deepEqual(
    [...(await nextWhere(index, () => true)).values()],
    [
      ["eve:", "first"],
      ["eve:", "second"],
    ],
  );
  await chat.closeWorkspace(db, team);
  await nextWhere(index, (words) => words.size === 0);
  await index.return();
  await assert.rejects(chat.post(db, team, "general", "eve", "late"), /not a member/);
  assert.equal(await chat.logIn(db, "eve"), undefined);
});

test("the conformance driver runs its commands", async (t) => {
  const driver = spawn(process.execPath, [path("conformance/driver.mjs")], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  t.after(() => driver.kill());
  const lines: string[] = [];
  createInterface({ input: driver.stdout }).on("line", (line) => lines.push(line));
  const send = async (command: object, expected: string) => {
    driver.stdin.write(`${JSON.stringify(command)}\n`);
    await until(() => lines.some((line) => line.includes(expected) || line.includes('"error"')));
    assert(
      lines.some((line) => line.includes(expected)),
      lines.join("\n"),
    );
  };
  const [entity, key] = ["people/driver", btoa("n")];
  await send({ id: 1, op: "connect", endpoints: [endpoint], timeoutMs }, '{"id":1,"ok":{}}');
  await send({ id: 2, op: "watch", collection: "people" }, '{"id":2,"event":{"open":true}}');
  await send({ id: 3, op: "lock", name: btoa("driver"), ttlMs: 60_000 }, '{"id":3,"event":{"token":');
  const steps = [{ op: "increment", entity, key, delta: "1" }, { op: "require", lock: 3 }, { op: "pause" }];
  await send({ id: 4, op: "transact", steps }, '{"id":4,"event":{"paused":true}}');
  await send({ id: 5, op: "add", entity, key, delta: "5" }, '{"id":5,"ok":{"value":"5"}}');
  await send({ id: 6, op: "continue", target: 4 }, `{"reads":["${btoa("5")}"],"appended":[],"runs":2}`);
  await send({ id: 7, op: "cancel", target: 3 }, '{"id":3,"ok":{}}');
  await until(() => lines.some((line) => line.includes(JSON.stringify({ entity, key, value: btoa("6") }))));
  driver.stdin.end();
  assert.deepEqual(await once(driver, "exit"), [0, null]);
});

test("many writes go in few lanes, and each applies once though its reply is lost", async () => {
  const [seen, lanes] = [new Set<string>(), new Set<string>()];
  const lossy: Fetch = async (url, init) => {
    const response = await fetch(url, init);
    const { requestId = "" } = JSON.parse(init.body ?? "{}") as { requestId?: string };
    const lane = requestId.split("/")[1];
    if (lane === undefined || seen.has(requestId)) return response;
    seen.add(requestId);
    lanes.add(lane);
    throw new Error(`lost: ${await response.text()}`);
  };
  const client = connect(endpoint, { timeoutMs, fetch: lossy });
  let adds = 0;
  while (seen.size < 40) {
    await Promise.all([1, 2, 3, 4].map(() => client.add("lanes", 1)));
    assert((adds += 4) < 5_000);
  }
  assert.deepEqual([Number(await db.add("lanes", 0)), lanes.size], [adds, 4]);
});
