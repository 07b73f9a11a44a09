// The calls that plain keys and entities have in common.

import { invalid } from "./errors.js";
import { batches } from "./stream.js";
import type { Batch, WatchOptions } from "./stream.js";
import { CALL_OPTIONS } from "./transport.js";
import type { CallOptions, Transport } from "./transport.js";
import {
  checkOptions,
  decode,
  delta,
  duration,
  encode,
  gather,
  integer,
  pages,
  range,
  text,
  ttl,
} from "./values.js";
import type { Bounds, Bytes, Pair, Selection } from "./values.js";
import type * as wire from "./wire.js";

export interface ReadOptions extends CallOptions {
  /** Who serves the read. By default the cluster's rules decide. All but `stale` are linearizable. */
  mode?: "index" | "lease" | "follower" | "stale";
  /** Only with `stale`, and 5 s by default. */
  maxStalenessMs?: number;
}

export interface WriteOptions extends CallOptions {
  /** Deletes the key after this long. With `add`, only if that creates the key. */
  ttlMs?: number;
}

export interface ScanOptions extends Selection, ReadOptions {
  /** Of plain keys: reads all pages at one instant. For an entity, use a transaction. */
  snapshot?: boolean;
}

const READ_OPTIONS = ["mode", "maxStalenessMs", ...CALL_OPTIONS] as const;
const SCAN_OPTIONS = ["start", "end", "limit", "reverse", ...READ_OPTIONS] as const;

function readMode({ mode, maxStalenessMs }: ReadOptions): wire.ReadOptions | undefined {
  if (maxStalenessMs !== undefined) {
    if (mode !== "stale") throw invalid('maxStalenessMs needs the mode "stale"');
    return { mode: "STALE", maxStalenessMs: duration("maxStalenessMs", maxStalenessMs, 0) };
  }
  return mode === undefined ? undefined : { mode: mode.toUpperCase() };
}

/** The plain keys, or those of one entity. */
export class Keys {
  /** @internal */
  protected readonly transport: Transport;
  readonly #scope: { entity: string; passive?: boolean } | undefined;

  /** @internal */
  constructor(transport: Transport, scope?: { entity: string; passive?: boolean }) {
    this.transport = transport;
    // Logging a client must not print its settings.
    Object.defineProperty(this, "transport", { enumerable: false });
    this.#scope = scope;
  }

  /** `undefined` if the key is absent. */
  async get(key: Bytes, options: ReadOptions = {}): Promise<Uint8Array<ArrayBuffer> | undefined> {
    checkOptions(options, ...READ_OPTIONS);
    const request = { key: encode(key), read: readMode(options) };
    const { pair } = await (this.#scope
      ? this.transport.call("EntityGet", { ...this.#scope, ...request }, options)
      : this.transport.call("Get", request, options));
    return pair ? decode(pair.value) : undefined;
  }

  /** The value as UTF-8. */
  async text(key: Bytes, options?: ReadOptions): Promise<string | undefined> {
    const value = await this.get(key, options);
    return value && text(value);
  }

  /** A number as `add` stores it. An absent key counts as 0. */
  async integer(key: Bytes, options?: ReadOptions): Promise<bigint> {
    return integer(await this.get(key, options));
  }

  async put(key: Bytes, value: Bytes, options: WriteOptions = {}): Promise<void> {
    checkOptions(options, "ttlMs", ...CALL_OPTIONS);
    await this.#write("Put", { key: encode(key), value: encode(value), ttlMs: ttl(options.ttlMs) }, options);
  }

  /** Adds to the key's decimal number of 64 bits, and returns the sum. */
  async add(key: Bytes, by: number | bigint, options: WriteOptions = {}): Promise<bigint> {
    checkOptions(options, "ttlMs", ...CALL_OPTIONS);
    const request = { key: encode(key), delta: delta(by), ttlMs: ttl(options.ttlMs) };
    return BigInt((await this.#write("Add", request, options)).value);
  }

  /**
   * Stores the value under a new key, which sorts after all earlier appends to the prefix, and returns that
   * key.
   */
  async append(prefix: Bytes, value: Bytes, options: WriteOptions = {}): Promise<Uint8Array<ArrayBuffer>> {
    checkOptions(options, "ttlMs", ...CALL_OPTIONS);
    const request = { prefix: encode(prefix), value: encode(value), ttlMs: ttl(options.ttlMs) };
    return decode((await this.#write("Append", request, options)).key);
  }

  /** Returns whether the key existed. */
  async delete(key: Bytes, options: CallOptions = {}): Promise<boolean> {
    checkOptions(options, ...CALL_OPTIONS);
    return (await this.#write("Delete", { key: encode(key) }, options)).existed;
  }

  /** Reads page by page, in the order of the keys. Pages may show different moments. */
  async *scan(prefix: Bytes, options: ScanOptions = {}): AsyncGenerator<Pair, void> {
    for await (const page of this.#pages(prefix, options)) yield* page;
  }

  /** A scan as an array. */
  async list(prefix: Bytes, options: ScanOptions = {}): Promise<Pair[]> {
    return gather(this.#pages(prefix, options));
  }

  async count(prefix: Bytes, options: Bounds & ReadOptions = {}): Promise<number> {
    checkOptions(options, "start", "end", ...READ_OPTIONS);
    const request = { ...range(prefix, options), countOnly: true, read: readMode(options) };
    const { count } = await (this.#scope
      ? this.transport.call("EntityScan", { ...this.#scope, ...request }, options)
      : this.transport.call("Scan", request, options));
    return Number(count);
  }

  /** The changes after `resume`, or else after the first batch. It opens when that batch is asked for. */
  watch(prefix: Bytes, options: WatchOptions = {}): AsyncGenerator<Batch, void> {
    return this.#batches({ prefix: encode(prefix) }, options);
  }

  /**
   * Keeps a copy: like `watch`, but without `resume`, or if that is too old, it first sends the current
   * pairs.
   */
  follow(prefix: Bytes, options: WatchOptions = {}): AsyncGenerator<Batch, void> {
    return this.#batches({ prefix: encode(prefix), fromStart: true }, options);
  }

  #batches(request: wire.Streams["Watch"][0], options: WatchOptions): AsyncGenerator<Batch, void> {
    return this.#scope
      ? batches(this.transport, "EntityChanges", { entity: this.#scope.entity, ...request }, options)
      : batches(this.transport, "Watch", request, options);
  }

  #write<M extends "Put" | "Add" | "Append" | "Delete">(
    method: M,
    request: wire.Calls[M][0],
    options: CallOptions,
  ) {
    // An entity's method takes and returns the same fields.
    const name = (this.#scope ? `Entity${method}` : method) as M;
    return this.transport.write(name, { ...this.#scope, ...request }, options);
  }

  #pages(prefix: Bytes, options: ScanOptions): AsyncGenerator<Pair[], void> {
    checkOptions(options, "snapshot", ...SCAN_OPTIONS);
    const [scope, read, returnSnapshot] = [this.#scope, readMode(options), options.snapshot];
    if (scope && returnSnapshot) throw invalid("an entity has no snapshots: list its keys in a transaction");
    let snapshot: string | undefined;
    return pages(prefix, options, async (scan) => {
      if (scope) return this.transport.call("EntityScan", { ...scope, ...scan, read }, options);
      const page = await this.transport.call("Scan", { ...scan, read, returnSnapshot, snapshot }, options);
      snapshot = page.snapshot;
      return page;
    });
  }
}
