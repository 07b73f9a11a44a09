// The loop of all watches: it gathers fragments, and resumes exactly after the last whole batch.

import { GodwitError, invalid, throwIfCancelled } from "./errors.js";
import { CALL_OPTIONS, Failure, parse, sleep, within } from "./transport.js";
import type { Attempt, CallOptions, Transport } from "./transport.js";
import { checkOptions, decode } from "./values.js";
import type * as wire from "./wire.js";

/** `timeoutMs` limits each reconnection. */
export interface WatchOptions extends CallOptions {
  /** Continues after the batch or page that had this token. */
  resume?: string;
}

export interface Change {
  key: Uint8Array<ArrayBuffer>;
  /** `undefined` if the key was deleted. */
  value: Uint8Array<ArrayBuffer> | undefined;
}

/** The first batch arrives once no later change can be missed. Any batch may be empty. */
export interface Batch<C extends Change = Change> {
  changes: C[];
  /**
   * Discard your copy and your token. `follow` then sends the current pairs; after `watch`, read them
   * yourself.
   */
  reset: boolean;
  /** The current pairs are complete, and changes follow. */
  synced: boolean;
  /** Resumes exactly after this batch. `undefined` from a `follow`'s reset until `synced`. */
  resume: string | undefined;
  /**
   * Of a collection: the ids in [start, end) whose changes come later, because their region is unavailable.
   */
  lacking: { region: string; start: string; end: string }[];
}

type Message = wire.Changes<wire.Event & { id?: string }> & { lacking?: wire.Gap[] };

/** Hosts send a heartbeat at least every 5 s. */
const SILENCE_MAX_MS = 15_000;
/**
 * A quiet stream yields its token this often, so that a saved one does not fall behind the retention period.
 */
const PROGRESS_MS = 10_000;
const RECONNECT_PAUSE_MS = 200;

export async function* batches<M extends keyof wire.Streams, C extends Change>(
  transport: Transport,
  method: M,
  request: wire.Streams[M][0],
  options: WatchOptions,
): AsyncGenerator<Batch<C>, void> {
  checkOptions(options, "resume", ...CALL_OPTIONS);
  const { signal } = options;
  let { resume } = options;
  if (resume === "") throw invalid("resume is empty: pass undefined to begin without a token");
  let [isCopying, yieldedAt, gaps] = [false, -Infinity, "[]"];
  // The consumer of a resumed `follow` has a whole copy.
  let hasCopy = request.fromStart === true && resume !== undefined;
  for (let failed: number | undefined; ; await sleep(RECONNECT_PAUSE_MS, signal)) {
    const body = JSON.stringify({ ...request, resumeToken: resume });
    const open = async (attempt: Attempt) => {
      const next = await messages(transport, attempt, method, body, signal);
      return { attempt, next, first: await next() };
    };
    const { attempt, next, first } = await transport.retry(options, open, failed);
    try {
      let [changes, reset, synced] = [[] as C[], false, false];
      for (let message = first; ; message = await next()) {
        throwIfCancelled(signal);
        for (const event of message.events) changes.push(decodeChange(event) as C);
        reset ||= message.reset;
        synced ||= message.synced;
        if (message.fragment) continue;
        [synced, hasCopy] = [synced || (hasCopy && !reset), false];
        isCopying = !synced && (isCopying || (reset && request.fromStart === true));
        resume = isCopying ? undefined : message.resumeToken || resume;
        const lacking = (message.lacking ?? []).map(decodeGap);
        const hasNews = changes.length > 0 || reset || synced || JSON.stringify(lacking) !== gaps;
        if (hasNews || performance.now() - yieldedAt >= PROGRESS_MS) {
          [yieldedAt, gaps] = [performance.now(), JSON.stringify(lacking)];
          yield { changes, reset, synced, resume, lacking };
        }
        [changes, reset, synced] = [[], false, false];
      }
    } catch (error) {
      throwIfCancelled(signal);
      const failure = Failure.of(error);
      if (failure.retry === "no") throw new GodwitError(failure.reason, failure.message);
      failed = failure.retry === "here" ? undefined : attempt.host;
    } finally {
      attempt.abort.abort();
    }
  }
}

/**
 * Opens a stream, and returns the function that reads its next line. Only time spent in that counts as
 * silence.
 */
async function messages(
  transport: Transport,
  attempt: Attempt,
  method: string,
  body: string,
  signal: AbortSignal | undefined,
): Promise<() => Promise<Message>> {
  const response = await transport.post(attempt, method, body);
  if (response.status !== 200) parse(await response.text(), response.status);
  if (!response.body) throw new Failure("the response has no body");
  const [reader, decoder] = [response.body.getReader(), new TextDecoder()];
  let [lines, rest] = [[] as string[], ""];
  return async () => {
    while (lines.length === 0) {
      const { done, value } = await within(SILENCE_MAX_MS, signal, attempt.abort, () => reader.read());
      if (done) throw new Failure("the host ended the stream");
      lines = decoder.decode(value, { stream: true }).split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop()!;
    }
    return parse(lines.shift()!);
  };
}

function decodeChange({ id, type, pair }: Message["events"][number]): Change {
  const change = { key: decode(pair.key), value: type === "DELETE" ? undefined : decode(pair.value) };
  return id === undefined ? change : Object.assign(change, { id });
}

function decodeGap({ region, start, end }: wire.Gap): wire.Gap {
  // A bound may cut a character.
  const id = (bound: string) => new TextDecoder().decode(decode(bound));
  return { region, start: id(start), end: id(end) };
}
