// Calls over `fetch`, with timeouts, backoff and failover.
//
// Every copy of a write is identical and has the same request id, so the hosts apply it once. Once a copy may
// have been applied, the call's error says so, whatever later copies met.

import type { Context } from "./context.js";
import { GodwitError, throwIfCancelled } from "./errors.js";
import type { Hosts } from "./hosts.js";
import type { Lanes } from "./lanes.js";
import { duration } from "./values.js";
import type { Calls } from "./wire.js";

export interface CallOptions {
  /** Ends the call with `CANCELLED`. */
  signal?: AbortSignal;
  /** How long to retry. By default, the client's timeout. */
  timeoutMs?: number;
}

/** Only what the client needs of `fetch`, since the full types of its implementations are incompatible. */
export type Fetch = (url: string, init: FetchInit) => Promise<FetchResponse>;

export interface FetchInit {
  method?: "POST";
  headers?: Record<string, string>;
  body?: string;
  signal: AbortSignal;
  redirect: "manual";
}

export interface FetchResponse {
  status: number;
  body: { getReader(): { read(): Promise<{ done: boolean; value?: Uint8Array }> } } | null;
  text(): Promise<string>;
}

export interface Settings {
  hosts: Hosts;
  fetch: Fetch;
  timeoutMs: number;
  headers: Record<string, string>;
  authorization: (() => Promise<string>) | undefined;
  context: Context;
  lanes: Lanes;
}

interface RetryOptions extends CallOptions {
  isWrite?: boolean;
  /** By default a third of the timeout, which leaves time for other hosts. */
  attemptMs?: number;
}

/** One try at one host. */
export interface Attempt {
  host: number;
  timeoutMs: number;
  headers: Record<string, string>;
  abort: AbortController;
}

export const CALL_OPTIONS = ["signal", "timeoutMs"] as const;
/** Well within the five minutes for which hosts remember a request id. */
export const TIMEOUT_MAX_MS = 180_000;
const PAUSE_MIN_MS = 20;
const PAUSE_MAX_MS = 1_000;
/** A host's deadline is earlier than the attempt's by up to this, so that its verdict arrives. */
const REPLY_MARGIN_MS = 500;

/** Why an attempt failed. */
export class Failure extends Error {
  constructor(
    message: string,
    readonly reason = "UNAVAILABLE",
    readonly retry = "elsewhere",
    readonly maybeApplied = true,
    options?: ErrorOptions,
  ) {
    super(message, options);
  }

  /** Anything but a host's verdict leaves the outcome open. */
  static of(error: unknown): Failure {
    if (error instanceof Failure) return error;
    const detail = error instanceof Error && error.cause instanceof Error ? error.cause : error;
    return new Failure(String(detail), undefined, undefined, undefined, { cause: error });
  }
}

/** Parses a reply or a stream's line, and throws the error in it. */
export function parse<T>(body: string, status = 200): T {
  const json = body.startsWith("{") ? (JSON.parse(body) as { error?: Record<string, unknown> }) : undefined;
  if (json && !json.error && status === 200) return json as T;
  const { message, reason, retry, maybeApplied } = json?.error ?? {};
  if (typeof reason !== "string" || typeof retry !== "string") {
    throw new Failure(`HTTP ${status}: ${body.slice(0, 200).trim()}`);
  }
  throw new Failure(String(message), reason, retry, maybeApplied !== false);
}

/** Ends early, and without an error, if the signal is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, Math.max(0, ms));
    if (signal?.aborted) wake();
    else signal?.addEventListener("abort", wake);
  });
}

/**
 * Runs `work`, and triggers `abort` if that takes longer than `ms`, or `signal` is aborted. With
 * `AbortSignal.any`, a long-lived `signal` would keep each attempt on which a `fetch` has left a listener.
 */
export async function within<T>(
  ms: number,
  signal: AbortSignal | undefined,
  abort: AbortController,
  work: () => Promise<T>,
): Promise<T> {
  signal?.throwIfAborted();
  const cancel = () => abort.abort();
  const timer = setTimeout(() => abort.abort(new Failure(`no answer within ${Math.round(ms)} ms`)), ms);
  signal?.addEventListener("abort", cancel);
  try {
    return await work();
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", cancel);
  }
}

export class Transport {
  constructor(readonly settings: Settings) {}

  timeoutMs({ timeoutMs }: CallOptions): number {
    if (timeoutMs === undefined) return this.settings.timeoutMs;
    return duration("timeoutMs", timeoutMs, 1, TIMEOUT_MAX_MS);
  }

  async call<M extends keyof Calls>(
    method: M,
    request: Calls[M][0],
    options: RetryOptions,
  ): Promise<Calls[M][1]> {
    const body = JSON.stringify(request);
    return this.retry(options, (attempt) => this.#exchange(attempt, method, body));
  }

  /** A write of the application's own. */
  write<M extends keyof Calls>(method: M, request: Calls[M][0], options: RetryOptions): Promise<Calls[M][1]> {
    this.refuseInFunction("a write");
    return this.once(method, request, { ...options, isWrite: true });
  }

  /** A call with a request id. */
  once<M extends keyof Calls>(method: M, request: Calls[M][0], options: RetryOptions): Promise<Calls[M][1]> {
    return this.settings.lanes.withId((requestId) => this.call(method, { ...request, requestId }, options));
  }

  refuseInFunction(what: string): void {
    if (this.settings.context.getStore()?.isOpen) {
      const message = `${what} through the client would repeat with the transaction function: use tx`;
      throw new GodwitError("USAGE", message);
    }
  }

  /**
   * Repeats `run` until it succeeds, is refused, or the timeout passes. It avoids the host `failed` at first.
   */
  async retry<T>(options: RetryOptions, run: (attempt: Attempt) => Promise<T>, failed?: number): Promise<T> {
    const { hosts, authorization } = this.settings;
    const { signal, isWrite = false } = options;
    const totalMs = this.timeoutMs(options);
    const deadline = performance.now() + totalMs;
    const headers = { ...this.settings.headers };
    if (authorization) headers.authorization = await authorization();
    const first = hosts.choose();
    let host = first === failed ? hosts.after(first) : first;
    let [maybeApplied, pauseMs] = [false, PAUSE_MIN_MS];
    for (let count = 1; ; count++) {
      throwIfCancelled(signal, maybeApplied);
      const timeoutMs = Math.max(1, Math.min(options.attemptMs ?? totalMs / 3, deadline - performance.now()));
      const attempt = { host, timeoutMs, headers, abort: new AbortController() };
      try {
        const result = await within(timeoutMs, signal, attempt.abort, () => run(attempt));
        hosts.served(first, host);
        return result;
      } catch (error) {
        attempt.abort.abort();
        const cause = Failure.of(error);
        maybeApplied ||= isWrite && cause.maybeApplied;
        throwIfCancelled(signal, maybeApplied);
        if (cause.retry === "no" || cause.reason === "STILL_QUEUED") {
          hosts.served(first, host);
          throw new GodwitError(cause.reason, cause.message, { maybeApplied });
        }
        const message = `no success within ${totalMs} ms; ${hosts.urls[host]}: ${cause.message}`;
        if (cause.retry !== "here") host = hosts.after(host);
        if (cause.retry === "here" || count >= hosts.urls.length) {
          await sleep(Math.min(pauseMs * (0.5 + Math.random() / 2), deadline - performance.now()), signal);
          pauseMs = Math.min(2 * pauseMs, PAUSE_MAX_MS);
        }
        // An attempt without time for an answer could only make the outcome unknown.
        if (deadline - performance.now() < Math.min(totalMs / 10, REPLY_MARGIN_MS)) {
          const reason = cause.reason === "CONFLICT" ? "CONFLICT" : "UNAVAILABLE";
          throw new GodwitError(reason, message, { maybeApplied, cause });
        }
      }
    }
  }

  post({ host, headers, abort }: Attempt, method: string, body: string): Promise<FetchResponse> {
    // Some runtimes refuse a `fetch` that is called as a method.
    const { fetch, hosts } = this.settings;
    const init = { method: "POST", headers, body, signal: abort.signal, redirect: "manual" } as const;
    return fetch(`${hosts.urls[host]}/v1/${method}`, init);
  }

  async #exchange<T>(attempt: Attempt, method: string, body: string): Promise<T> {
    const hostMs = Math.ceil(attempt.timeoutMs - Math.min(attempt.timeoutMs / 5, REPLY_MARGIN_MS));
    const headers = { ...attempt.headers, "grpc-timeout": `${hostMs}m` };
    const response = await this.post({ ...attempt, headers }, method, body);
    return parse(await response.text(), response.status);
  }
}
