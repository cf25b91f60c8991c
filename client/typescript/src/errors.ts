import { isNativeError } from "node:util/types";

import type { FailedItem, Found } from "./types.js";

/**
 * Whether a failed call may have changed any data. After `no`, a retry is safe. After `maybe`, retry only with
 * `repeat: error.unfinished`.
 */
export type Applied = "no" | "maybe";

/** The general class of an error. Match on `reason` to handle a specific cause. */
export type ErrorKind =
  | "invalid"
  | "denied"
  | "overloaded"
  | "unavailable"
  | "indeterminate"
  | "conflict"
  | "corrupt"
  | "internal"
  | "unreachable"
  | "cancelled";

/** @internal The call that the user made. */
export interface Origin {
  call?: string;
  keyspace?: string;
  lock?: string;
}

/** @internal */
export interface ErrorDetails extends Origin {
  kind: ErrorKind;
  applied: Applied;
  reason: string;
  description: string;
  field?: string;
  etag?: Buffer;
  current?: Found;
  failedItems?: readonly FailedItem[];
  retryAfterMs?: number;
  regions?: readonly string[];
  restoredTo?: Date;
  endpoint?: string;
  attempts?: number;
  unfinished?: string;
  cause?: unknown;
}

/** The error of every failed call. */
export class HansaError extends Error {
  override readonly name: string = "HansaError";
  readonly kind: ErrorKind;
  /** The stable name of the cause, such as `CONDITION_FAILED`. */
  readonly reason: string;
  /** Whether any attempt of the call may have changed data. */
  readonly applied: Applied;
  /** The problem and its fix. `message` adds `reason`, the call and `applied` to this text. */
  readonly description: string;
  /** The method that failed, such as `increment`. */
  readonly call: string | undefined;
  readonly keyspace: string | undefined;
  /** The key of the lock, if the call concerns one. */
  readonly lock: string | undefined;
  /** The request field or option that caused the error. */
  readonly field: string | undefined;
  /** For `CONDITION_FAILED`, the row's version when the condition failed. */
  readonly etag: Buffer | undefined;
  /** The delay that the node suggests before a retry. */
  readonly retryAfterMs: number | undefined;
  /** For `RESIDENCY`, the regions that may serve the keys. */
  readonly regions: readonly string[];
  /** For `CURSOR_TOO_OLD` after a restore, the time up to which the keyspace has all writes. */
  readonly restoredTo: Date | undefined;
  /** The URL of the last endpoint that the call tried. */
  readonly endpoint: string | undefined;
  readonly attempts: number;
  /** Identifies a write whose outcome is unknown. Pass it as `repeat` to retry the write, also from another process. */
  readonly unfinished: string | undefined;
  /** Private, so that logging the error does not print the value. */
  readonly #current: Found | undefined;
  readonly #failedItems: readonly FailedItem[];

  /** @internal */
  constructor(details: ErrorDetails) {
    const { reason, description, applied, cause } = details;
    super(
      `${reason}: ${describeOrigin(details)}${description} (applied: ${applied})`,
      cause === undefined ? undefined : { cause },
    );
    this.kind = details.kind;
    this.reason = reason;
    this.applied = applied;
    this.description = description;
    this.call = details.call;
    this.keyspace = details.keyspace;
    this.lock = details.lock;
    this.field = details.field;
    this.etag = details.etag;
    this.retryAfterMs = details.retryAfterMs;
    this.regions = details.regions ?? [];
    this.restoredTo = details.restoredTo;
    this.endpoint = details.endpoint;
    this.attempts = details.attempts ?? 0;
    this.unfinished = details.unfinished;
    this.#current = details.current;
    this.#failedItems = details.failedItems ?? [];
  }

  /** For a failed `cas`, the row as it was at or after the failure. Undefined if the node could not read it in time. */
  get current(): Found | undefined {
    return this.#current;
  }

  /** For a transaction, every item that failed or stayed locked. */
  get failedItems(): readonly FailedItem[] {
    return this.#failedItems;
  }

  /** Whether the call applied nothing and may succeed later without any change. */
  get temporary(): boolean {
    return this.applied === "no" && ["unreachable", "unavailable", "overloaded"].includes(this.kind);
  }

  /** Adds `message`, which `JSON.stringify` would omit. It does not include `current` and `failedItems`, which hold values. */
  toJSON(): object {
    return { ...this, message: this.message };
  }
}

function describeOrigin({ call, keyspace, lock }: Origin): string {
  if (call === undefined) return "";
  const of = lock === undefined ? "" : ` of \`${lock}\``;
  return `\`${call}\`${of}${keyspace === undefined ? "" : ` in keyspace \`${keyspace}\``}: `;
}

/** @internal Returns a copy of the error with some details replaced. */
export function amend(error: HansaError, changes: Partial<ErrorDetails>): HansaError {
  const { cause, current, failedItems } = error;
  return new HansaError({ ...error, cause, current, failedItems, ...changes });
}

export function invalid(description: string, field?: string, reason = "INVALID"): HansaError {
  return new HansaError({ kind: "invalid", applied: "no", reason, description, field });
}

export function unreachable(description: string): HansaError {
  return new HansaError({ kind: "unreachable", applied: "no", reason: "UNREACHABLE", description });
}

export function isTemporary(error: unknown): error is HansaError {
  return error instanceof HansaError && error.temporary;
}

export function describe(error: unknown): string {
  if (error instanceof HansaError) return error.description;
  // In Jest, the errors of Node.js belong to another realm.
  return error instanceof Error || isNativeError(error) ? error.message : String(error);
}

/** Classifies a gRPC status code. */
export function kindOf(code: number, applied: Applied): ErrorKind {
  if ([3, 5, 6, 9, 11, 12].includes(code)) return "invalid";
  if ([7, 16].includes(code)) return "denied";
  if ([1, 2, 4, 14].includes(code) && applied === "maybe") return "indeterminate";
  if ([1, 4, 14].includes(code)) return "unavailable";
  if (code === 8) return "overloaded";
  if (code === 10) return "conflict";
  return code === 15 ? "corrupt" : "internal";
}
