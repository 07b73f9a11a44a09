// The client, and its handles for collections and entities.

import { createContext } from "./context.js";
import { invalid } from "./errors.js";
import { endpointUrl, Hosts } from "./hosts.js";
import { Keys } from "./keys.js";
import { Lanes } from "./lanes.js";
import { withLock } from "./lock.js";
import type { Lock, LockOptions } from "./lock.js";
import { batches } from "./stream.js";
import type { Batch, Change, WatchOptions } from "./stream.js";
import { transact } from "./transaction.js";
import type { Transaction } from "./transaction.js";
import { CALL_OPTIONS, TIMEOUT_MAX_MS, Transport } from "./transport.js";
import type { CallOptions, Fetch } from "./transport.js";
import {
  checkOptions,
  collectionName,
  decodePair,
  duration,
  encode,
  entityName,
  gather,
  pages,
} from "./values.js";
import type { Bytes, Pair, Selection } from "./values.js";

export interface ConnectOptions {
  /** How long a call is retried: 15 s by default, and 180 s at most. */
  timeoutMs?: number;
  /**
   * The application's zone or region, which entities then follow. By default, that of the host that is
   * called.
   */
  origin?: string;
  /** A user id for placement. It is no login. */
  user?: string;
  /** A bearer token, or a function that returns the current one for each call. */
  token?: string | (() => string | Promise<string>);
  /** The user that `password` belongs to. */
  login?: string;
  password?: string;
  /** Replaces the global one, as for a private CA or a client certificate. It must obey `init.signal`. */
  fetch?: Fetch;
}

export interface EntityLocation {
  id: string;
  region: string;
  pinned: boolean;
}

export interface Page {
  pairs: Pair[];
  /** For the entity's `watch`: the changes that the pairs lack. */
  resume: string;
}

const TIMEOUT_MS = 15_000;
const PROBE_TIMEOUT_MS = 2_000;
/** The longest call that a host serves. A shorter attempt could end each copy of a large entity. */
const MOVE_ATTEMPT_MS = 60_000;

/** Makes a client, without contacting a host. List the nearest endpoint first. It needs no closing. */
export function connect(endpoints: string | readonly string[], options: ConnectOptions = {}): Client {
  checkOptions(options, "timeoutMs", "origin", "user", "token", "login", "password", "fetch");
  const authorization = authorizationOf(options);
  const list = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  const urls = list.map((endpoint) => endpointUrl(endpoint, authorization ? "https" : "http"));
  if (urls.length === 0) throw invalid("there is no endpoint");
  if (authorization && urls.some((url) => url.startsWith("http:"))) throw invalid("credentials need https");
  const send: Fetch = options.fetch ?? ((url, init) => fetch(url, init));
  const isReady = async (url: string) => {
    try {
      const response = await send(`${url}/readyz`, {
        signal: AbortSignal.timeout(PROBE_TIMEOUT_MS),
        redirect: "manual",
      });
      await response.text();
      return response.status === 200;
    } catch {
      return false;
    }
  };
  const headers: Record<string, string> = { "content-type": "application/json" };
  if (options.origin !== undefined) headers["godwit-origin"] = headerValue("origin", options.origin);
  if (options.user !== undefined) headers["godwit-user"] = userHeader(options.user);
  const transport = new Transport({
    hosts: new Hosts(urls, isReady),
    fetch: send,
    timeoutMs: duration("timeoutMs", options.timeoutMs ?? TIMEOUT_MS, 1, TIMEOUT_MAX_MS),
    headers,
    authorization,
    context: createContext(),
    lanes: new Lanes(),
  });
  return new Client(transport);
}

export class Client extends Keys {
  /** The same client, whose calls carry this user id. */
  withUser(user: string): Client {
    const { settings } = this.transport;
    const headers = { ...settings.headers, "godwit-user": userHeader(user) };
    return new Client(new Transport({ ...settings, headers }));
  }

  collection(name: string): Collection {
    return new Collection(this.transport, collectionName(name));
  }

  /**
   * With `passive`, reads and writes of its keys do not count as uses, so they cannot make the entity move.
   */
  entity(collection: string, id: string, options?: { passive?: boolean }): Entity {
    return this.collection(collection).entity(id, options);
  }

  /**
   * Runs `body`, and commits its writes if nothing that it has read has changed. Otherwise it runs `body`
   * again, which therefore must have no side effects. No further attempt that writes begins after the
   * timeout.
   */
  transact<T>(body: (tx: Transaction) => T | Promise<T>, options: CallOptions = {}): Promise<T> {
    return transact(this.transport, body, options);
  }

  /**
   * Waits for the lock, and holds it while `body` runs. Fails with `LOCK_LOST` if it did not last. Not
   * reentrant.
   */
  lock<T>(name: Bytes, body: (lock: Lock) => T | Promise<T>, options: LockOptions = {}): Promise<T> {
    return withLock(this.transport, name, body, options);
  }
}

export class Collection {
  readonly name: string;
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.name = name;
  }

  /** Succeeds if the collection exists. Needs the role operator. */
  async create(options: CallOptions = {}): Promise<void> {
    checkOptions(options, ...CALL_OPTIONS);
    await this.#transport.call("CollectionCreate", { collection: this.name }, { ...options, isWrite: true });
  }

  entity(id: string, options: { passive?: boolean } = {}): Entity {
    checkOptions(options, "passive");
    return new Entity(this.#transport, { entity: entityName(this.name, id), passive: options.passive });
  }

  /** The entities, in order of id. */
  async *entities(options: CallOptions = {}): AsyncGenerator<EntityLocation, void> {
    checkOptions(options, ...CALL_OPTIONS);
    let start = "";
    do {
      const page = await this.#transport.call("EntityList", { collection: this.name, start }, options);
      yield* page.entities;
      start = page.next;
    } while (start);
  }

  /** The keys of all entities, by id and then by key. With `snapshot`, at one instant. It moves no entity. */
  async *scan(
    options: CallOptions & { snapshot?: boolean } = {},
  ): AsyncGenerator<Pair & { id: string }, void> {
    checkOptions(options, "snapshot", ...CALL_OPTIONS);
    const request = {
      collection: this.name,
      start: "",
      returnSnapshot: options.snapshot ?? false,
      snapshot: "",
    };
    do {
      const page = await this.#transport.call("CollectionScan", request, options);
      for (const { id, pair } of page.pairs) yield { id, ...decodePair(pair) };
      [request.start, request.snapshot] = [page.next, page.snapshot];
    } while (request.start);
  }

  /** The changes of all entities, as in {@link Keys.watch}. Each entity's changes arrive in order. */
  watch(options: WatchOptions = {}): AsyncGenerator<Batch<Change & { id: string }>, void> {
    return batches(this.#transport, "CollectionWatch", { collection: this.name }, options);
  }

  /** Keeps a copy of all entities, as in {@link Keys.follow}. */
  follow(options: WatchOptions = {}): AsyncGenerator<Batch<Change & { id: string }>, void> {
    return batches(this.#transport, "CollectionWatch", { collection: this.name, fromStart: true }, options);
  }
}

/** A small key space that moves to the region that uses it. Its first write creates it. */
export class Entity extends Keys {
  /** `COLLECTION/ID`. */
  readonly name: string;
  readonly #passive: boolean | undefined;

  /** @internal */
  constructor(transport: Transport, scope: { entity: string; passive?: boolean }) {
    super(transport, scope);
    this.name = scope.entity;
    this.#passive = scope.passive;
  }

  /** Like `list`, with the token from which `watch` continues. */
  async page(prefix: Bytes, options: Selection & CallOptions = {}): Promise<Page> {
    checkOptions(options, "start", "end", "limit", "reverse", ...CALL_OPTIONS);
    if (options.limit === 0) throw invalid("a page needs a limit of at least 1");
    let resume = "";
    const read = pages(prefix, options, async (scan) => {
      const request = { ...scan, entity: this.name, passive: this.#passive };
      const page = await this.transport.call("EntityScan", request, options);
      resume ||= page.resumeToken;
      return page;
    });
    return { pairs: await gather(read), resume };
  }

  /** Returns whether the entity is new. */
  async create(options: CallOptions = {}): Promise<boolean> {
    return !(await this.transport.write("EntityCreate", { entity: this.name }, checked(options))).existed;
  }

  /** Removes the entity with its keys, and returns whether it existed. */
  async destroy(options: CallOptions = {}): Promise<boolean> {
    return (await this.transport.write("EntityDestroy", { entity: this.name }, checked(options))).existed;
  }

  async locate(options: CallOptions = {}): Promise<EntityLocation | undefined> {
    return (
      (await this.transport.call("EntityLocate", { entity: this.name }, checked(options))).location ??
      undefined
    );
  }

  /** Its timeout is 180 s by default. */
  async moveTo(region: string, options: CallOptions = {}): Promise<void> {
    await this.transport.write("EntityMove", { entity: this.name, region }, moving(options));
  }

  /** Stops automatic moves, after a move to `region` if that is given. */
  async pin(region?: string, options: CallOptions = {}): Promise<void> {
    await this.transport.write("EntityPin", { entity: this.name, region }, moving(options));
  }

  async unpin(options: CallOptions = {}): Promise<void> {
    await this.transport.write("EntityUnpin", { entity: this.name }, checked(options));
  }
}

function checked(options: CallOptions): CallOptions {
  checkOptions(options, ...CALL_OPTIONS);
  return options;
}

function moving(options: CallOptions) {
  return { ...checked(options), timeoutMs: options.timeoutMs ?? TIMEOUT_MAX_MS, attemptMs: MOVE_ATTEMPT_MS };
}

/** `fetch` would trim some values, and refuse others as if the host were down. */
function headerValue(name: string, value: string): string {
  if (typeof value === "string" && /^[!-~]([ -~]*[!-~])?$/.test(value)) return value;
  throw invalid(`${name} must be printable ASCII, not empty and without surrounding spaces`);
}

/** Encoded as the other clients do it, so that a user has one id. */
function userHeader(user: string): string {
  if (typeof user !== "string" || !user || !user.isWellFormed()) throw invalid("user must be text, and not empty");
  return user.replace(/[^!-~]+/g, encodeURIComponent);
}

function authorizationOf({ token, login, password }: ConnectOptions): (() => Promise<string>) | undefined {
  if (login === undefined && password === undefined) {
    if (token === undefined) return undefined;
    return async () => `Bearer ${headerValue("token", typeof token === "function" ? await token() : token)}`;
  }
  if (token !== undefined || !login || password === undefined) {
    throw invalid("pass either a token, or a login with its password");
  }
  const header = `Basic ${encode(`${login}:${password}`)}`;
  return () => Promise.resolve(header);
}
