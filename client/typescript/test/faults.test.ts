// The client against fake hosts that fail, and input that must not reach a host.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { IncomingHttpHeaders, ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text as readAll } from "node:stream/consumers";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { inspect } from "node:util";
import { connect, text } from "godwit";
import type { Fetch, Lock } from "godwit";
import { until } from "./dev.ts";

interface Call {
  method: string;
  body: Record<string, unknown>;
  headers: IncomingHttpHeaders;
}

const timeoutMs = 90_000;
const refusal = (reason: string, retry: string) => ({
  error: { message: reason, reason, retry, maybeApplied: false },
});
const line = (fields: object) => `${JSON.stringify({ events: [], resumeToken: "", ...fields })}\n`;
const put = (key: string) => [{ type: "PUT", pair: { key: btoa(key), value: "" } }];

/** `answer` returns the reply, or nothing if it writes the response itself or stays silent. */
async function fakeHost(t: TestContext, answer: (call: Call, response: ServerResponse) => object | void) {
  const calls: Call[] = [];
  const server = createServer((request, response) => {
    void readAll(request).then(
      (body) => {
        const method = request.url!.split("/").pop()!;
        const call = { method, body: JSON.parse(body || "{}") as Call["body"], headers: request.headers };
        if (method !== "readyz") calls.push(call);
        const reply = answer(call, response);
        if (reply) response.writeHead("error" in reply ? 503 : 200).end(JSON.stringify(reply));
      },
      () => undefined,
    );
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}`, calls };
}

/** A host within this process, whose speed does not depend on the machine's load. */
function fakeFetch(
  answer: (method: string, init: RequestInit, url: string) => object | Promise<object>,
): Fetch {
  return async (url, init) => {
    const method = url.split("/").pop()!;
    const reply = await answer(method, init, url);
    return Response.json(reply, { status: "error" in reply ? 503 : 200 });
  };
}

function silence({ signal }: RequestInit): Promise<never> {
  return new Promise((_, reject) => signal!.addEventListener("abort", () => reject(signal!.reason as Error)));
}

test("a write fails over unchanged, and calls return to the first host", async (t) => {
  let isReady = false;
  const near = await fakeHost(t, () => (isReady ? {} : refusal("NOT_READY", "elsewhere")));
  const proxy = await fakeHost(t, (_, response) => void response.writeHead(502).end("Bad Gateway"));
  const far = await fakeHost(t, () => ({}));
  const db = connect([near.endpoint, proxy.endpoint, far.endpoint], { timeoutMs, origin: "eu" }).withUser(
    "Zoë 😀",
  );
  await db.get("a");
  await db.put("a", "1");
  assert.deepEqual([near.calls.length, far.calls.length], [1, 2]);
  assert.deepEqual(
    [far.calls[1]!.headers["godwit-origin"], far.calls[1]!.headers["godwit-user"]],
    ["eu", "Zo%C3%AB%20%F0%9F%98%80"],
  );
  await connect([proxy.endpoint, far.endpoint], { timeoutMs }).put("b", "2");
  assert(far.calls[2]!.body.requestId);
  assert.deepEqual(proxy.calls[1]!.body, far.calls[2]!.body);
  isReady = true;
  await until(() => db.get("a").then(() => near.calls.length > 1));
});

test("a refusal after a broken connection leaves the outcome unknown", async (t) => {
  const host = await fakeHost(t, (_, response) =>
    host.calls.length === 1 ? void response.destroy() : refusal("NO_SPACE", "no"),
  );
  const db = connect(host.endpoint, { timeoutMs });
  await assert.rejects(db.put("a", ""), { reason: "NO_SPACE", maybeApplied: true });
  await assert.rejects(db.put("a", ""), { reason: "NO_SPACE", maybeApplied: false });
});

test("timeouts and cancellations say whether a write may have been applied", async () => {
  const silent = connect("fake", { timeoutMs: 150, fetch: fakeFetch((_, init) => silence(init)) });
  await assert.rejects(silent.put("a", ""), { reason: "UNAVAILABLE", maybeApplied: true });
  await assert.rejects(
    silent.transact((tx) => tx.put("a", "")),
    { reason: "UNAVAILABLE", maybeApplied: true },
  );
  await assert.rejects(silent.get("a"), { reason: "UNAVAILABLE", maybeApplied: false });
  await assert.rejects(silent.watch("a").next(), { reason: "UNAVAILABLE" });
  await assert.rejects(silent.put("a", "", { signal: AbortSignal.abort() }), {
    reason: "CANCELLED",
    maybeApplied: false,
  });
  const abort = new AbortController();
  const cancelling = fakeFetch((_, init) => {
    setImmediate(() => abort.abort());
    return silence(init);
  });
  const sent = connect("fake", { fetch: cancelling }).put("a", "", { signal: abort.signal });
  await assert.rejects(sent, { reason: "CANCELLED", maybeApplied: true });
  const refusing = connect("fake", { timeoutMs: 150, fetch: fakeFetch(() => refusal("NO_QUORUM", "here")) });
  await assert.rejects(refusing.put("a", ""), { reason: "UNAVAILABLE", maybeApplied: false });
});

test("a passed deadline sets no negative timer, about which Node.js would warn", async (t) => {
  const timers = t.mock.method(globalThis, "setTimeout");
  const late = (ms: number, reply: object) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    return reply;
  };
  const refusing = fakeFetch(() => late(20, refusal("NO_QUORUM", "here")));
  const read = connect("fake", { timeoutMs: 10, fetch: refusing }).get("a");
  await assert.rejects(read, { reason: "UNAVAILABLE" });
  const fetch = fakeFetch((method) =>
    method === "LockKeepAlive" ? late(1_010, {}) : { acquired: true, token: "7", remainingMs: "0" },
  );
  const held = connect("fake", { fetch }).lock("a", () => {}, { ttlMs: 1_000 });
  await assert.rejects(held, { reason: "LOCK_LOST" });
  assert.deepEqual(
    timers.mock.calls.map((call) => call.arguments[1]!).filter((ms) => ms < 0),
    [],
  );
});

test("an attempt carries the ticket of its turn, and conflicts end at the timeout", async () => {
  const tickets: string[] = [];
  const fetch = fakeFetch((method, init) => {
    const { ticket, reads } = JSON.parse(init.body as string) as { ticket: string; reads?: unknown };
    tickets.push(`${method} ${ticket}`);
    if (method === "Commit") return { committed: false, ticket: "place" };
    return reads ? { results: [{ pairs: [], proof: "proof" }], ticket } : { ticket: "turn" };
  });
  const db = connect("fake", { timeoutMs: 1, fetch });
  await assert.rejects(
    db.transact((tx) => tx.get("a")),
    { reason: "CONFLICT", maybeApplied: false },
  );
  assert.deepEqual(tickets.slice(0, 5), ["Read ", "Commit ", "Read place", "Read turn", "Commit turn"]);
});

test("a transaction function cannot write through the client, but other code can", async () => {
  const sent: string[] = [];
  const fetch = fakeFetch((method) => (sent.push(method), refusal("SENT", "no")));
  const [db, other] = [connect("fake", { fetch }), connect("fake", { fetch })];
  for (const slip of [
    () => db.put("a", ""),
    () => db.withUser("ann").entity("people", "ann").destroy(),
    () => db.lock("a", () => {}),
    () => db.transact(() => {}),
    () => other.transact(() => db.put("a", "")),
  ]) {
    await assert.rejects(
      db.transact(() => new Promise(setImmediate).then(slip as () => unknown)),
      { reason: "USAGE" },
      String(slip),
    );
  }
  assert.deepEqual(sent, []);
  const entered = Promise.withResolvers<void>();
  const finish = Promise.withResolvers<void>();
  const ended = Promise.withResolvers<void>();
  const running = db.transact(async () => {
    entered.resolve();
    await finish.promise;
    return { later: ended.promise.then(() => db.put("after", "")) };
  });
  await entered.promise;
  await assert.rejects(db.put("beside", ""), { reason: "SENT" });
  finish.resolve();
  const { later } = await running;
  ended.resolve();
  await assert.rejects(later, { reason: "SENT" });
});

test("without Node's modules, a write through the client is refused before the first await", async (t) => {
  const fetch = fakeFetch(() => refusal("SENT", "no"));
  t.mock.method(process, "getBuiltinModule", () => undefined, { times: 1 });
  const db = connect("fake", { fetch });
  await assert.rejects(
    db.transact(() => db.put("a", "")),
    { reason: "USAGE" },
  );
  await assert.rejects(db.put("a", ""), { reason: "SENT" });
});

test("a stream drops half a batch or copy, and resumes after the last whole one", async (t) => {
  const scripts = [
    [line({ resumeToken: "t1" }), line({ events: put("a"), fragment: true }), '{"events'],
    [
      line({ events: put("a"), fragment: true }),
      line({ events: put("b"), resumeToken: "t2" }),
      line({ reset: true }),
    ],
    [
      line({ reset: true }),
      line({ synced: true, resumeToken: "t3" }),
      line(refusal("PERMISSION_DENIED", "no")),
    ],
  ];
  const host = await fakeHost(t, (_, response) => void response.end(scripts.shift()!.join("")));
  const seen: unknown[] = [];
  await assert.rejects(
    async () => {
      for await (const { changes, resume } of connect(host.endpoint, { timeoutMs }).follow("", {
        resume: "t0",
      })) {
        seen.push([changes.map(({ key }) => text(key)).join(""), resume]);
      }
    },
    { reason: "PERMISSION_DENIED" },
  );
  assert.deepEqual(seen, [
    ["", "t1"],
    ["ab", "t2"],
    ["", undefined],
    ["", undefined],
    ["", "t3"],
  ]);
  assert.deepEqual(
    host.calls.map(({ body }) => body.resumeToken),
    ["t0", "t1", undefined],
  );
});

test("a silent stream resumes at the next host", async (t) => {
  const frozen = await fakeHost(t, (_, response) => void response.write(line({ resumeToken: "t1" })));
  const next = await fakeHost(
    t,
    (_, response) => void response.write(line({ events: put("a"), resumeToken: "t2" })),
  );
  const watch = connect([frozen.endpoint, next.endpoint], { timeoutMs }).watch("");
  await watch.next();
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const batch = watch.next();
  await new Promise(setImmediate);
  t.mock.timers.tick(15_000);
  t.mock.timers.reset();
  assert.equal((await batch).value!.resume, "t2");
  assert.equal(next.calls[0]!.body.resumeToken, "t1");
  await watch.return();
});

test("a lock waits on, is renewed, and signals when renewals fail", async () => {
  for (const failure of [refusal("LOCK_LOST", "no"), undefined]) {
    const [claims, counts] = [new Set<unknown>(), { Lock: 0, LockKeepAlive: 0 }];
    const fetch = fakeFetch((method, init) => {
      if (method === "Unlock") return { released: true };
      if (method === "LockKeepAlive") return ++counts.LockKeepAlive < 3 ? {} : (failure ?? silence(init));
      claims.add(init.body);
      return ++counts.Lock < 3
        ? refusal("STILL_QUEUED", "here")
        : { acquired: true, token: "7", remainingMs: "0" };
    });
    const held = connect("fake", { fetch }).lock("a", (lock) => once(lock.signal, "abort"), { ttlMs: 2_000 });
    await assert.rejects(held, { reason: "LOCK_LOST" });
    assert(claims.size === 1 && counts.LockKeepAlive >= 3);
  }
});

test("a lock's signal follows the caller's, which does not lose the lock", async () => {
  const fetch = fakeFetch(() => ({ acquired: true, token: "7", remainingMs: "60000", released: true }));
  const abort = new AbortController();
  const body = (lock: Lock) => {
    abort.abort("stop");
    return [lock.signal.reason as unknown, lock.held];
  };
  const db = connect("fake", { fetch });
  assert.deepEqual(await db.lock("a", body, { signal: abort.signal }), ["stop", true]);
});

test("credentials are sent over TLS only, and not printed", async () => {
  const sent: unknown[] = [];
  const fetch = fakeFetch(
    (_, init, url) => (sent.push([url, new Headers(init.headers).get("authorization")]), {}),
  );
  const db = connect("fake", { fetch, login: "ann", password: "sécret" });
  await db.get("a");
  await connect("https://fake", { fetch, token: () => Promise.resolve("new") }).get("a");
  const basic = `Basic ${Buffer.from("ann:sécret").toString("base64")}`;
  assert.deepEqual(sent, [
    ["https://fake:7420/v1/Get", basic],
    ["https://fake/v1/Get", "Bearer new"],
  ]);
  assert.doesNotMatch(inspect(db, { depth: 9 }), /Basic|cret/);
  assert.throws(() => connect("http://fake", { fetch, token: "a" }), /need https/);
});

test("slips are refused before any call", async () => {
  const fetch = fakeFetch(() => refusal("SENT", "no"));
  const db = connect("fake", { fetch });
  const slips: (() => unknown)[] = [
    () => connect([], { fetch }),
    () => connect("dns:///fake", { fetch }),
    () => connect("fake", { fetch, login: "ann" }),
    () => db.withUser("\ud800"),
    () => db.entity("a/b", "c"),
    () => db.entity("a", undefined as never),
    () => db.put("a", undefined as never),
    () => db.put("a", new Uint16Array(1) as never),
    () => db.put("\ud800", ""),
    () => db.put("a", "", { ttl: 5 } as never),
    () => db.put("a", "", 5 as never),
    ...[0, -1, NaN, Infinity].map((ttlMs) => () => db.put("a", "", { ttlMs })),
    ...[0.5, 2 ** 53, 2n ** 63n].map((by) => () => db.add("a", by)),
    () => db.list("", { start: "b", end: "a", reverse: true }),
    () => db.list("", { limit: -1 }),
    () => db.get("a", { maxStalenessMs: 5 }),
    () => db.watch("a", { resume: "" }).next(),
    () => db.lock("a", () => {}, { ttlMs: 15 }),
  ];
  for (const slip of slips)
    await assert.rejects(Promise.try(slip), { reason: "INVALID" }, String(slip));
  assert.deepEqual(await db.list("", { limit: 0 }), []);
});
