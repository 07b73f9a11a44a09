// Transaction functions, with optimistic concurrency control over `Read` and `Commit`.
//
// Reads may be stale, so no result or error of a function reaches the caller before a commit has accepted the
// proofs of all that it has read. The hosts overlay the buffered writes on reads, and queue the attempts by
// their ticket.

import type { Running } from "./context.js";
import { GodwitError, hasReason, invalid } from "./errors.js";
import type { Lock } from "./lock.js";
import { CALL_OPTIONS } from "./transport.js";
import type { CallOptions, Transport } from "./transport.js";
import { checkOptions, decode, delta, encode, entityName, gather, integer } from "./values.js";
import { pages, range, text, ttl } from "./values.js";
import type { Bounds, Bytes, Pair, Selection } from "./values.js";
import type * as wire from "./wire.js";

const READS_MAX = 128;
/** A long read-only function may use up the timeout in one attempt. */
const READ_ONLY_ATTEMPTS = 3;

/** A host can refuse a commit for these without having validated its reads. */
const WRITE_REFUSALS = [
  "INVALID",
  "TOO_LARGE",
  "NOT_A_NUMBER",
  "OVERFLOW",
  "UNKNOWN_COLLECTION",
  "PERMISSION_DENIED",
] as const;

/** The key of an append, which the commit chooses. */
export class PendingKey {
  /** @internal */
  committed: Uint8Array<ArrayBuffer> | undefined;

  /** Known once `transact` has returned. Empty if a later write of the transaction deleted it. */
  get key(): Uint8Array<ArrayBuffer> {
    if (!this.committed) throw new GodwitError("USAGE", "an appended key is known only after its commit");
    return this.committed;
  }
}

interface QueuedRead extends PromiseWithResolvers<wire.ReadResult> {
  read: wire.Read;
}

/** One run of the function. */
class Attempt {
  readonly writes: wire.Write[] = [];
  readonly appends: PendingKey[] = [];
  readonly locks = new Set<Lock>();
  readonly passive = new Set<string>();
  readonly #proofs = new Set<string>();
  readonly #running: Running = { isOpen: true };
  #queue: QueuedRead[] = [];
  #pendingReads = 0;
  #failedRead: { error: unknown } | undefined;

  constructor(
    private readonly transport: Transport,
    private readonly options: CallOptions,
    private ticket: string,
  ) {}

  get hasLostContact(): boolean {
    return hasReason(this.#failedRead?.error, "UNAVAILABLE", "CANCELLED");
  }

  checkOpen(): void {
    if (!this.#running.isOpen)
      throw new GodwitError("USAGE", "the transaction's function has ended: await all its work");
  }

  /** Reads that begin together share a call. */
  read(read: wire.Read): Promise<wire.ReadResult> {
    this.checkOpen();
    this.#pendingReads++;
    const queued = { read, ...Promise.withResolvers<wire.ReadResult>() };
    if (this.#queue.push(queued) === 1) queueMicrotask(() => this.#flush());
    return queued.promise;
  }

  write(write: wire.Write): void {
    this.checkOpen();
    // Earlier reads must not see it.
    this.#flush();
    this.writes.push(write);
  }

  async run<T>(body: (tx: Transaction) => T | Promise<T>): Promise<{ value: T } | { error: unknown }> {
    const { context } = this.transport.settings;
    try {
      const value = await context.run(this.#running, () => body(new Transaction(this)));
      if (this.#pendingReads > 0)
        throw new GodwitError("USAGE", "the function returned before its reads: await them");
      // A function that has caught a read's error has acted on something that no proof covers.
      return this.#failedRead ?? { value };
    } catch (error) {
      return { error };
    } finally {
      this.#running.isOpen = false;
    }
  }

  /** Without writes, it only validates the reads. */
  async commit(writes: wire.Write[]): Promise<wire.Calls["Commit"][1]> {
    const [proofs, locks] = [[...this.#proofs], [...this.locks]];
    if (writes.length + proofs.length + locks.length === 0)
      return { committed: true, appendedKeys: [], ticket: "" };
    const request = { ...this.#shared(writes), proofs, locks: locks.map((lock) => lock.wire) };
    const options = { ...this.options, isWrite: writes.length > 0 };
    try {
      return await this.transport.once("Commit", request, options);
    } catch (error) {
      if (hasReason(error, "LOCK_LOST") && locks.length === 1) locks[0]?.end("was removed, or has expired");
      throw error;
    }
  }

  #shared(writes: wire.Write[]) {
    return { writes, ticket: this.ticket, passiveEntities: [...this.passive] };
  }

  #flush(): void {
    while (this.#queue.length > 0) void this.#send(this.#queue.splice(0, READS_MAX));
  }

  async #send(batch: QueuedRead[]): Promise<void> {
    const writes = this.writes.filter(({ entity }) => batch.some(({ read }) => read.entity === entity));
    try {
      while (batch.length > 0) {
        const request = { ...this.#shared(writes), reads: batch.map(({ read }) => read) };
        const { results, ticket } = await this.transport.call("Read", request, this.options);
        this.ticket ||= ticket;
        for (const result of results) {
          if (this.#running.isOpen) this.#proofs.add(result.proof);
          this.#pendingReads--;
          batch.shift()?.resolve(result);
        }
      }
    } catch (error) {
      this.#failedRead ??= { error };
      this.#pendingReads -= batch.length;
      for (const { reject } of batch) reject(error);
    }
  }
}

/** The plain keys or one entity, within a transaction. Reads see its earlier writes, except appends. */
export class TransactionKeys {
  /** @internal */
  protected readonly attempt: Attempt;
  /** @internal */
  protected readonly scope: string;

  /** @internal */
  constructor(attempt: Attempt, scope = "") {
    this.attempt = attempt;
    this.scope = scope;
  }

  async get(key: Bytes): Promise<Uint8Array<ArrayBuffer> | undefined> {
    const { pairs } = await this.attempt.read({ entity: this.scope, get: { key: encode(key) } });
    return pairs[0] && decode(pairs[0].value);
  }

  async text(key: Bytes): Promise<string | undefined> {
    const value = await this.get(key);
    return value && text(value);
  }

  /** A number as `add` stores it. An absent key counts as 0. */
  async integer(key: Bytes): Promise<bigint> {
    return integer(await this.get(key));
  }

  async list(prefix: Bytes, selection: Selection = {}): Promise<Pair[]> {
    checkOptions(selection, "start", "end", "limit", "reverse");
    return gather(pages(prefix, selection, (scan) => this.attempt.read({ entity: this.scope, scan })));
  }

  async count(prefix: Bytes, bounds: Bounds = {}): Promise<number> {
    checkOptions(bounds, "start", "end");
    const scan = { ...range(prefix, bounds), countOnly: true };
    return Number((await this.attempt.read({ entity: this.scope, scan })).count);
  }

  put(key: Bytes, value: Bytes, options: { ttlMs?: number } = {}): void {
    this.attempt.write({
      entity: this.scope,
      put: { key: encode(key), value: encode(value), ...expiry(options) },
    });
  }

  /** Does not read the key, so others' changes of it cause no conflict. */
  add(key: Bytes, by: number | bigint, options: { ttlMs?: number } = {}): void {
    this.attempt.write({
      entity: this.scope,
      add: { key: encode(key), delta: delta(by), ...expiry(options) },
    });
  }

  append(prefix: Bytes, value: Bytes, options: { ttlMs?: number } = {}): PendingKey {
    const append = { prefix: encode(prefix), value: encode(value), ...expiry(options) };
    this.attempt.write({ entity: this.scope, append });
    const key = new PendingKey();
    this.attempt.appends.push(key);
    return key;
  }

  delete(key: Bytes): void {
    this.attempt.write({ entity: this.scope, delete: { key: encode(key) } });
  }

  /**
   * Needs a prefix or a bound. A bound that is given must be defined, and `end` must not be empty.
   * The keys are not read, so those that others insert before the commit go too.
   */
  deleteRange(prefix: Bytes, bounds: Bounds = {}): void {
    checkOptions(bounds, "start", "end");
    const keys = range(prefix, bounds);
    if (("start" in bounds && bounds.start === undefined) || ("end" in bounds && !keys.end)) {
      throw invalid("a bound of deleteRange is undefined or empty; to delete without it, leave it out");
    }
    if (!keys.prefix && !keys.start && !keys.end) throw invalid("deleteRange needs a prefix or a bound");
    this.attempt.write({ entity: this.scope, deleteRange: keys });
  }
}

export class TransactionEntity extends TransactionKeys {
  /** Removes the entity with its keys and its pin. A later write creates it anew. */
  destroy(): void {
    this.attempt.write({ entity: this.scope, destroy: true });
  }
}

export class Transaction extends TransactionKeys {
  /** With `passive`, the transaction does not count as a use of the entity, so it cannot make that move. */
  entity(collection: string, id: string, options: { passive?: boolean } = {}): TransactionEntity {
    checkOptions(options, "passive");
    this.attempt.checkOpen();
    const name = entityName(collection, id);
    if (options.passive) this.attempt.passive.add(name);
    return new TransactionEntity(this.attempt, name);
  }

  /** Commits only while the lock is held, and otherwise fails with `LOCK_LOST`. */
  require(lock: Lock): void {
    this.attempt.checkOpen();
    this.attempt.locks.add(lock);
  }
}

function expiry(options: { ttlMs?: number }): { ttlMs: string | undefined } {
  checkOptions(options, "ttlMs");
  return { ttlMs: ttl(options.ttlMs) };
}

export async function transact<T>(
  transport: Transport,
  body: (tx: Transaction) => T | Promise<T>,
  options: CallOptions,
): Promise<T> {
  checkOptions(options, ...CALL_OPTIONS);
  transport.refuseInFunction("a transaction");
  const deadline = performance.now() + transport.timeoutMs(options);
  for (let count = 1, ticket = ""; ; count++) {
    const attempt = new Attempt(transport, options, ticket);
    let outcome = await attempt.run(body);
    let verdict: wire.Calls["Commit"][1] | undefined;
    if ("value" in outcome) {
      try {
        verdict = await attempt.commit(attempt.writes);
      } catch (error) {
        if (!hasReason(error, ...WRITE_REFUSALS) || error.maybeApplied) throw error;
        // Stale reads may have caused the refused writes.
        outcome = { error };
      }
    }
    // A validation would only fail in the same way, after another timeout.
    if ("error" in outcome && attempt.hasLostContact) throw outcome.error;
    const { committed, appendedKeys, ticket: place } = verdict ?? (await attempt.commit([]));
    if (committed) {
      if ("error" in outcome) throw outcome.error;
      appendedKeys.forEach((key, index) => (attempt.appends[index]!.committed = decode(key)));
      return outcome.value;
    }
    const isExempt = attempt.writes.length === 0 && count < READ_ONLY_ATTEMPTS;
    const timeoutMs = isExempt ? transport.timeoutMs(options) : deadline - performance.now();
    const conflict = (cause?: unknown) =>
      new GodwitError("CONFLICT", `the transaction conflicted until its timeout, in ${count} attempts`, {
        cause,
      });
    if (timeoutMs <= 0) throw conflict();
    try {
      const turn = { signal: options.signal, timeoutMs, attemptMs: transport.timeoutMs(options) / 3 };
      ({ ticket } = await transport.call("Read", { ticket: place }, turn));
    } catch (error) {
      throw hasReason(error, "UNAVAILABLE") ? conflict(error) : error;
    }
  }
}
