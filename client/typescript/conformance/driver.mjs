// The driver of the conformance suite: one JSON command per line on stdin, and its events and reply on
// stdout. Commands run concurrently. Run `npm ci && npm run build` first.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { connect, GodwitError } from "godwit";

let db;
/** Commands wait for an earlier `connect`. */
let connected;
/** The running commands by id: `abort`, and a holder's `lock` or a paused transaction's `resume`. */
const running = new Map();
/** Locks stay here after their loss, which a transaction that requires one must meet. */
const locks = new Map();

const print = (line) => process.stdout.write(`${JSON.stringify(line)}\n`);
const bytes = (base64) => Uint8Array.fromBase64(base64 ?? "");
const base64 = (value) => value?.toBase64() ?? null;
const pairs = (list) => list.map(({ key, value }) => [base64(key), base64(value)]);
const number = (value) => (value == null ? undefined : Number(value));
const selection = ({ limit, reverse }) => ({ limit: number(limit) || undefined, reverse });

/** The keys of a client or a transaction that a command or step names. */
function scope(root, { entity, passive }) {
  if (!entity) return root;
  const [collection, ...id] = entity.split("/");
  return root.entity(collection, id.join("/"), { passive });
}

async function tlsFetch(files) {
  const { Agent, fetch } = await import("undici");
  const [ca, cert, key] = [files.ca, files.cert, files.key].map((name) =>
    name ? readFileSync(name) : undefined,
  );
  const dispatcher = new Agent({ allowH2: false, connect: { ca, cert, key } });
  return (url, init) => fetch(url, { ...init, dispatcher });
}

const steps = {
  get: async (keys, step, run) => run.reads.push(base64(await keys.get(bytes(step.key)))),
  scan: async (keys, step, run) =>
    run.reads.push(pairs(await keys.list(bytes(step.prefix), selection(step)))),
  put: (keys, step) => keys.put(bytes(step.key), bytes(step.value), { ttlMs: number(step.ttlMs) }),
  add: (keys, step) => keys.add(bytes(step.key), BigInt(step.delta)),
  append: (keys, step, run) => run.appended.push(keys.append(bytes(step.prefix), bytes(step.value))),
  delete: (keys, step) => keys.delete(bytes(step.key)),
  async increment(keys, step, run) {
    const value = await keys.integer(bytes(step.key));
    run.reads.push(btoa(String(value)));
    keys.put(bytes(step.key), String(value + BigInt(step.delta)));
  },
  require: (_, step, run) => run.tx.require(locks.get(step.lock)),
  pause: (_, __, run) => run.pause(),
  fail(_, __, run) {
    throw new Error(JSON.stringify(run.reads));
  },
};

const commands = {
  async connect(command) {
    const { endpoints, timeoutMs, ca } = command;
    const options = { timeoutMs: number(timeoutMs), fetch: ca ? await tlsFetch(command) : undefined };
    for (const name of ["origin", "user", "login", "password", "token"])
      options[name] = command[name] ?? undefined;
    db = connect(ca ? endpoints.map((endpoint) => `https://${endpoint}`) : endpoints, options);
    return {};
  },
  async get(command, { signal }) {
    const options = { mode: command.mode ?? undefined, signal };
    return { value: base64(await scope(db, command).get(bytes(command.key), options)) };
  },
  async put(command, { signal }) {
    await scope(db, command).put(bytes(command.key), bytes(command.value), {
      ttlMs: number(command.ttlMs),
      signal,
    });
    return {};
  },
  async add(command, { signal }) {
    return {
      value: String(await scope(db, command).add(bytes(command.key), BigInt(command.delta), { signal })),
    };
  },
  async append(command, { signal }) {
    return {
      key: base64(await scope(db, command).append(bytes(command.prefix), bytes(command.value), { signal })),
    };
  },
  async delete(command, { signal }) {
    return { existed: await scope(db, command).delete(bytes(command.key), { signal }) };
  },
  async scan(command, { signal }) {
    return {
      pairs: pairs(await scope(db, command).list(bytes(command.prefix), { ...selection(command), signal })),
    };
  },
  async transact(command, task) {
    let runs = 0;
    const pause = async () => {
      if (runs > 1 || task.signal.aborted) return;
      task.emit({ paused: true });
      await new Promise((resolve) => (task.resume = resolve));
    };
    const body = async (tx) => {
      runs++;
      const run = { tx, pause, reads: [], appended: [] };
      for (const step of command.steps) await steps[step.op](scope(tx, step), step, run);
      return run;
    };
    const { reads, appended } = await db.transact(body, { signal: task.signal });
    return { reads, appended: appended.map(({ key }) => base64(key)), runs };
  },
  continue({ target }) {
    running.get(target)?.resume?.();
    return {};
  },
  async watch(command, { signal, emit }) {
    const [method, options] = [
      command.fromStart ? "follow" : "watch",
      { resume: command.resume ?? undefined, signal },
    ];
    const { collection } = command;
    const batches = collection
      ? db.collection(collection)[method](options)
      : scope(db, command)[method](bytes(command.prefix), options);
    let isOpen = false;
    for await (const batch of batches) {
      if (!isOpen) emit({ open: true });
      isOpen = true;
      const changes = batch.changes.map(({ id, key, value }) => ({
        entity: collection ? `${collection}/${id}` : undefined,
        key: base64(key),
        value: base64(value),
      }));
      emit({ changes, reset: batch.reset, synced: batch.synced, resume: batch.resume ?? null });
    }
  },
  async lock(command, { signal, emit }) {
    const hold = async (lock) => {
      locks.set(command.id, lock);
      emit({ token: String(lock.token) });
      if (!lock.signal.aborted)
        await new Promise((resolve) => lock.signal.addEventListener("abort", resolve));
      if (!lock.held) emit({ lost: true });
      return {};
    };
    return db.lock(bytes(command.name), hold, { ttlMs: number(command.ttlMs), signal });
  },
  cancel({ target }) {
    running.get(target)?.abort.abort();
    running.get(target)?.resume?.();
    return {};
  },
};

async function execute(command) {
  const [{ id }, abort] = [command, new AbortController()];
  const task = { abort, signal: abort.signal, emit: (event) => print({ id, event }) };
  running.set(id, task);
  try {
    await connected;
    print({ id, ok: await commands[command.op](command, task) });
  } catch (error) {
    const { reason, maybeApplied } =
      error instanceof GodwitError ? error : { reason: "ABORTED", maybeApplied: false };
    print({ id, error: { reason, maybeApplied, message: error.message } });
  } finally {
    running.delete(id);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  if (!line.trim()) continue;
  const command = JSON.parse(line);
  const done = execute(command);
  if (command.op === "connect") connected = done;
}
for (const target of running.keys()) commands.cancel({ target });
