// Conversions between the caller's values and the wire's. Whatever would not survive them is refused.

import { GodwitError, invalid } from "./errors.js";
import type * as wire from "./wire.js";

/** A key or value. A string is stored as UTF-8. */
export type Bytes = string | Uint8Array;

export interface Pair {
  key: Uint8Array<ArrayBuffer>;
  value: Uint8Array<ArrayBuffer>;
  /** Set if the key has a TTL. */
  expiresAt?: Date;
}

/** Restricts a prefix to [start, end). An empty bound restricts nothing. */
export interface Bounds {
  start?: Bytes;
  end?: Bytes;
}

export interface Selection extends Bounds {
  /** The number of pairs at most. By default, all. */
  limit?: number;
  /** From the last key to the first. `start` is still the lower bound. */
  reverse?: boolean;
}

const PAGE_PAIRS = 1_000;
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Decodes UTF-8, or fails with `NOT_TEXT`. */
export function text(bytes: Uint8Array): string {
  if (!ArrayBuffer.isView(bytes)) throw invalid(`expected a Uint8Array, not ${typeof bytes}`);
  try {
    return decoder.decode(bytes);
  } catch (cause) {
    throw new GodwitError("NOT_TEXT", "the bytes are not UTF-8", { cause });
  }
}

export function encode(bytes: Bytes): string {
  if (typeof bytes === "string") {
    if (!bytes.isWellFormed()) throw invalid("the string has a lone surrogate, which UTF-8 cannot hold");
    bytes = encoder.encode(bytes);
  } else if (Object.prototype.toString.call(bytes) !== "[object Uint8Array]") {
    // Unlike `instanceof`, this accepts the arrays of another realm.
    throw invalid(`a key or value must be a string or a Uint8Array, not ${typeof bytes}`);
  }
  return bytes.toBase64();
}

export function decode(base64: string): Uint8Array<ArrayBuffer> {
  return Uint8Array.fromBase64(base64);
}

export function decodePair({ key, value, expiresAtMs }: wire.KeyValue): Pair {
  const pair: Pair = { key: decode(key), value: decode(value) };
  if (Number(expiresAtMs) > 0) pair.expiresAt = new Date(Number(expiresAtMs));
  return pair;
}

/** Reads a number as `add` stores it. An absent key counts as 0. */
export function integer(value: Uint8Array | undefined): bigint {
  const digits = value ? new TextDecoder("utf-8", { ignoreBOM: true }).decode(value) : "0";
  if (!/^[+-]?\d+$/.test(digits)) throw new GodwitError("NOT_A_NUMBER", "the value is not a decimal integer");
  return BigInt(digits);
}

export function delta(number: number | bigint): string {
  if (Number.isSafeInteger(number) || (typeof number === "bigint" && BigInt.asIntN(64, number) === number)) {
    return String(number);
  }
  throw invalid(`the delta ${number} must be a safe integer, or a bigint of 64 bits`);
}

/** A duration, rounded up to whole milliseconds. */
export function duration(name: string, ms: number, min: number, max = Number.MAX_SAFE_INTEGER): number {
  if (typeof ms === "number" && ms >= 0 && Math.ceil(ms) >= min && ms <= max) return Math.ceil(ms);
  throw invalid(`${name} is ${ms}, and must be a number from ${min} to ${max}`);
}

/** To a host, 0 would mean "never". */
export function ttl(ttlMs: number | undefined): string | undefined {
  return ttlMs === undefined ? undefined : String(duration("ttlMs", ttlMs, 1));
}

/** The compiler does not catch a misspelled option in JavaScript, nor in an object that is no literal. */
export function checkOptions<T extends object>(options: T, ...known: (keyof T & string)[]): void {
  if (Object.prototype.toString.call(options) !== "[object Object]") {
    throw invalid(`the options must be an object with any of ${known.join(", ")}`);
  }
  const unknown = Object.keys(options).find((name) => !(known as string[]).includes(name));
  if (unknown !== undefined) throw invalid(`the option ${unknown} is unknown here; use ${known.join(", ")}`);
}

export function collectionName(name: string): string {
  if (typeof name === "string" && /^[^/]+$/.test(name)) return name;
  throw invalid("a collection's name must be a string that is not empty, and has no slash");
}

export function entityName(collection: string, id: string): string {
  if (typeof id !== "string" || !id) throw invalid("an entity's id must be a string that is not empty");
  return `${collectionName(collection)}/${id}`;
}

export function range(prefix: Bytes, { start = "", end = "" }: Bounds): wire.Range {
  const keys = { prefix: encode(prefix), start: encode(start), end: encode(end) };
  if (keys.end && atob(keys.start) > atob(keys.end)) {
    throw invalid("start is after end: the lower bound comes first, also in a reverse scan");
  }
  return keys;
}

/** Yields the pairs of each page that `read` returns. */
export async function* pages(
  prefix: Bytes,
  selection: Selection,
  read: (scan: wire.Scan) => Promise<wire.Page>,
): AsyncGenerator<Pair[], void> {
  const { limit = Infinity, reverse } = selection;
  if (!(limit >= 0 && Math.floor(limit) === limit)) throw invalid(`the limit ${limit} is no whole number`);
  const keys = range(prefix, selection);
  for (let left = limit; left > 0; ) {
    const { pairs, next } = await read({ ...keys, reverse, limit: Math.min(left, PAGE_PAIRS) });
    yield pairs.map(decodePair);
    if (!next) return;
    left -= pairs.length;
    keys[reverse ? "end" : "start"] = next;
  }
}

export async function gather(pages: AsyncIterable<Pair[]>): Promise<Pair[]> {
  return (await Array.fromAsync(pages)).flat();
}
