// The one error type of the package.

/** Why a call failed. Hosts have further reasons. */
export type Reason =
  | "UNAVAILABLE" // The timeout passed. `cause` is the last failure.
  | "CANCELLED" // The signal was aborted. `cause` is its reason.
  | "USAGE" // The program misuses a transaction.
  | "LOCK_TAKEN" // `waitMs` passed.
  | "LOCK_LOST"
  | "CONFLICT"
  | "COMPACTED"
  | "INVALID"
  | "TOO_LARGE"
  | "NOT_A_NUMBER"
  | "NOT_TEXT"
  | "OVERFLOW"
  | "NO_SPACE"
  | "UNKNOWN_COLLECTION"
  | "UNAUTHENTICATED"
  | "PERMISSION_DENIED"
  | "NEEDS_UPGRADE"
  | (string & {});

export class GodwitError extends Error {
  override readonly name = "GodwitError";
  /** Whether the write may have taken effect, or may still do so. If not, it certainly has none. */
  readonly maybeApplied: boolean;

  constructor(
    readonly reason: Reason,
    message: string,
    options: { maybeApplied?: boolean; cause?: unknown } = {},
  ) {
    super(options.maybeApplied ? `${message} (the write may have been applied)` : message, options);
    this.maybeApplied = options.maybeApplied ?? false;
  }
}

export function invalid(message: string): GodwitError {
  return new GodwitError("INVALID", message);
}

export function hasReason(error: unknown, ...reasons: Reason[]): error is GodwitError {
  return error instanceof GodwitError && reasons.includes(error.reason);
}

export function throwIfCancelled(signal: AbortSignal | undefined, maybeApplied = false): void {
  if (!signal?.aborted) return;
  throw new GodwitError("CANCELLED", "the call was cancelled", { maybeApplied, cause: signal.reason });
}
