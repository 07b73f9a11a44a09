// Locks. The hosts keep the queue, and the client renews what it holds.
//
// A lock counts as held until its TTL has passed since the last acknowledged renewal was sent, which is
// before any host lets it expire. A loss is final.

import { GodwitError, hasReason } from "./errors.js";
import { CALL_OPTIONS, sleep } from "./transport.js";
import type { CallOptions, Transport } from "./transport.js";
import { checkOptions, duration, encode } from "./values.js";
import type { Bytes } from "./values.js";
import type * as wire from "./wire.js";

/** `timeoutMs` limits outages, and not the wait in the queue. */
export interface LockOptions extends CallOptions {
  /** How long the lock outlasts a holder that stops renewing it: from 1 s to a day, and 15 s by default. */
  ttlMs?: number;
  /** Fails with `LOCK_TAKEN` after this long in the queue; 0 tries once. By default there is no limit. */
  waitMs?: number;
}

const TTL_MS = 15_000;
const TTL_MAX_MS = 86_400_000;
const CLEANUP_MAX_MS = 5_000;

export class Lock {
  /** The fencing token, which is higher than that of every earlier holder. */
  readonly token: bigint;
  readonly #abort = new AbortController();
  readonly #signal: AbortSignal;
  #heldUntil = Infinity;
  #expiry: ReturnType<typeof setTimeout> | undefined;
  #loss: GodwitError | undefined;

  /** @internal */
  readonly wire: wire.HeldLock;

  /** @internal */
  constructor(held: wire.HeldLock, signal: AbortSignal | undefined) {
    this.wire = held;
    this.token = BigInt(held.token);
    // `signal` keeps this one and its listeners alive until `end`, which every lock reaches.
    this.#signal = AbortSignal.any(signal ? [this.#abort.signal, signal] : [this.#abort.signal]);
  }

  get held(): boolean {
    return !this.loss();
  }

  /** Aborted when the lock is lost or released, and with the signal that `lock` was given. */
  get signal(): AbortSignal {
    this.loss();
    return this.#signal;
  }

  /** @internal */
  loss(): GodwitError | undefined {
    // A blocked event loop runs no timer.
    if (performance.now() >= this.#heldUntil) this.end("was not renewed in time");
    return this.#loss;
  }

  /** @internal */
  extend(until: number): void {
    if (this.loss()) return;
    this.#heldUntil = until;
    clearTimeout(this.#expiry);
    const leftMs = Math.max(0, until - performance.now());
    this.#expiry = setTimeout(() => this.end("was not renewed in time"), leftMs);
  }

  /** @internal */
  end(why: string): GodwitError {
    clearTimeout(this.#expiry);
    this.#loss ??= new GodwitError("LOCK_LOST", `the lock ${JSON.stringify(atob(this.wire.name))} ${why}`);
    this.#abort.abort(this.#loss);
    return this.#loss;
  }
}

export async function withLock<T>(
  transport: Transport,
  name: Bytes,
  body: (lock: Lock) => T | Promise<T>,
  options: LockOptions,
): Promise<T> {
  checkOptions(options, "ttlMs", "waitMs", ...CALL_OPTIONS);
  transport.refuseInFunction("a lock");
  const { signal } = options;
  const ttlMs = duration("ttlMs", options.ttlMs ?? TTL_MS, 1_000, TTL_MAX_MS);
  const { context } = transport.settings;
  const [own, outer] = [{ name: encode(name) }, context.getStore()?.locks ?? []];
  if ((options.waitMs ?? Infinity) === Infinity && outer.some((lock) => lock.name === own.name)) {
    throw new GodwitError("USAGE", "the lock would wait for itself: it is not reentrant");
  }
  const { held, until } = await acquire(transport, own.name, ttlMs, options);
  const lock = new Lock(held, signal);
  const stop = new AbortController();
  let outcome: { value: T } | { error: unknown };
  try {
    // The reply's age is known only to be less than the call's, which says little after a wait.
    const isFresh = until - performance.now() > (ttlMs * 2) / 3;
    const heldUntil = isFresh ? until : await renew(transport, lock, ttlMs, signal);
    lock.extend(heldUntil);
    void keep(transport, lock, ttlMs, heldUntil, stop.signal);
    outcome = { value: await context.run({ isOpen: false, locks: [...outer, own] }, () => body(lock)) };
  } catch (error) {
    outcome = { error };
  }
  own.name = "";
  stop.abort();
  let loss = lock.loss();
  lock.end("has been released");
  if ((await release(transport, held)) === false) {
    loss ??= new GodwitError("LOCK_LOST", "the lock was removed before its release");
  }
  if ("value" in outcome) {
    if (loss) throw loss;
    return outcome.value;
  }
  const { error } = outcome;
  if (!loss || error === loss) throw error;
  const maybeApplied = error instanceof GodwitError && error.maybeApplied;
  throw new GodwitError("LOCK_LOST", loss.message, { maybeApplied, cause: error });
}

async function acquire(transport: Transport, name: string, ttlMs: number, options: LockOptions) {
  const { waitMs = Infinity } = options;
  const leaveAt = performance.now() + (waitMs === Infinity ? waitMs : duration("waitMs", waitMs, 0));
  const request = { name, ttlMs: String(ttlMs), requestId: crypto.randomUUID() };
  for (;;) {
    const sent = performance.now();
    const left = leaveAt === Infinity ? undefined : String(Math.max(0, Math.ceil(leaveAt - sent)));
    try {
      const { acquired, token, remainingMs } = await transport.call(
        "Lock",
        { ...request, waitMs: left },
        options,
      );
      if (acquired) return { held: { name, token }, until: sent + Number(remainingMs) };
      throw new GodwitError("LOCK_TAKEN", `the lock is still taken after ${waitMs} ms`);
    } catch (error) {
      if (hasReason(error, "CANCELLED")) await withdraw(transport, request);
      if (!hasReason(error, "STILL_QUEUED")) throw error;
    }
  }
}

/** Returns the time until which the lock is now held. */
async function renew(transport: Transport, lock: Lock, ttlMs: number, signal?: AbortSignal): Promise<number> {
  const sent = performance.now();
  // The client's own timeout could spend the whole TTL on one silent host.
  const timeoutMs = Math.min(transport.settings.timeoutMs, (ttlMs * 2) / 3);
  await transport.call("LockKeepAlive", lock.wire, { signal, timeoutMs });
  return sent + ttlMs;
}

async function keep(transport: Transport, lock: Lock, ttlMs: number, until: number, stop: AbortSignal) {
  for (;;) {
    await sleep(Math.max(until - performance.now() - (ttlMs * 2) / 3, ttlMs / 20), stop);
    if (stop.aborted || !lock.held) return;
    try {
      until = await renew(transport, lock, ttlMs, stop);
      lock.extend(until);
    } catch (error) {
      // After other failures the lock runs out, unless a later renewal succeeds.
      if (hasReason(error, "LOCK_LOST")) lock.end("was removed, or has expired");
    }
  }
}

function cleanupOptions(transport: Transport): CallOptions {
  return { timeoutMs: Math.min(transport.settings.timeoutMs, CLEANUP_MAX_MS) };
}

/** Whether the lock was still held. `undefined` if no host answers: the lock then expires by itself. */
async function release(transport: Transport, held: wire.HeldLock): Promise<boolean | undefined> {
  const request = { ...held, requestId: crypto.randomUUID() };
  const reply = await transport.call("Unlock", request, cleanupOptions(transport)).catch(() => undefined);
  return reply?.released;
}

/** Leaves the queue, or releases a lock that was granted meanwhile. */
async function withdraw(transport: Transport, request: wire.Calls["Lock"][0]): Promise<void> {
  const options = cleanupOptions(transport);
  // A place whose write is still being committed would be missed, and block the queue for its TTL. Deleting a
  // key that never exists waits for the shard's earlier writes. The user may have no grant on it.
  const barrier = { key: btoa(`${atob(request.name)}\0waiter/`) };
  const failure = await transport.call("Delete", barrier, options).catch((error: unknown) => error);
  if (hasReason(failure, "UNAVAILABLE")) return;
  const reply = await transport.call("Lock", { ...request, waitMs: "0" }, options).catch(() => undefined);
  if (reply?.acquired) await release(transport, { name: request.name, token: reply.token });
}
