// The choice of a host: the first endpoint that works.
//
// Calls move to another host only once one has succeeded there. While they are away from the first endpoint,
// they also start probes of the earlier ones, so an idle client has no timer and needs no `close`.

import { invalid } from "./errors.js";

const PROBE_DELAY_MIN_MS = 1_000;
const PROBE_DELAY_MAX_MS = 30_000;

export class Hosts {
  #current = 0;
  #probeAt = 0;
  #probeDelayMs = PROBE_DELAY_MIN_MS;

  constructor(
    readonly urls: string[],
    private readonly isReady: (url: string) => Promise<boolean>,
  ) {}

  /** The index of the host at which a call begins. */
  choose(): number {
    if (this.#current > 0 && performance.now() >= this.#probeAt) void this.#probe();
    return this.#current;
  }

  after(host: number): number {
    return (host + 1) % this.urls.length;
  }

  /** A call that began at `first` has been served by `host`. */
  served(first: number, host: number): void {
    if (host === first) {
      if (host === 0) this.#probeDelayMs = PROBE_DELAY_MIN_MS;
    } else if (this.#current === first) {
      this.#current = host;
      this.#probeAt = performance.now() + this.#probeDelayMs;
    }
  }

  async #probe(): Promise<void> {
    this.#probeAt = Infinity;
    const ready = await Promise.all(this.urls.slice(0, this.#current).map(this.isReady));
    if (ready.includes(true)) {
      this.#current = ready.indexOf(true);
      // A host that is ready but fails calls is tried ever more rarely.
      this.#probeDelayMs = Math.min(2 * this.#probeDelayMs, PROBE_DELAY_MAX_MS);
    }
    this.#probeAt = performance.now() + this.#probeDelayMs;
  }
}

/** The URL of `HOST[:PORT]`, or of an HTTP URL. */
export function endpointUrl(endpoint: string, scheme: "http" | "https"): string {
  if (typeof endpoint === "string") {
    const port = /:\d+\/?$/.test(endpoint) ? "" : ":7420";
    const address = endpoint.includes("://") ? endpoint : `${scheme}://${endpoint}${port}`;
    if (/^https?:\/\/[^/@?#,\s]+\/?$/.test(address) && URL.canParse(address)) return new URL(address).origin;
  }
  throw invalid("an endpoint must be HOST:PORT, http://HOST:PORT or https://HOST:PORT");
}
