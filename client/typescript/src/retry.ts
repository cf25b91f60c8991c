// Decides whether a failed attempt may be retried, and where. A call must never take effect twice.

import type { HansaError } from "./errors.js";

/**
 * The endpoints that the next attempt may use.
 *
 * While no attempt may have been applied, this is `anywhere`. Afterward, only a node that can recognize the request ID may
 * be used: any node at level strong or regional, and the original node at other levels. A regional call never leaves its region.
 */
export type RetryTarget = "anywhere" | "sameNode" | "nowhere";

/** A `clear` is a write without a request ID, so a second run could also delete newer rows. */
export type Effect = "read" | "write" | "clear";

export function needsQuorum(level: string): boolean {
  return level === "regional" || level === "strong";
}

/** Returns the endpoints that a write may use once its outcome is unknown. */
export function targetAfterUnknown(effect: Effect, level: string): RetryTarget {
  if (effect === "clear") return "nowhere";
  return needsQuorum(level) ? "anywhere" : "sameNode";
}

export type Failure =
  /** The request never left this process. */
  | "notSent"
  /** The request never left this process, because the connection broke while it was waiting for a confirmation. */
  | "closedWhileIdle"
  /** The request ID had the clock value of a node with a fast clock. The call now has a new ID. */
  | "clockAhead"
  /** Another region may be able to reach a majority. */
  | "noQuorum"
  /** The connection broke before the reply arrived. */
  | "broken"
  /** Another node may be able to serve the request. */
  | "node"
  /** The same node may be able to serve the request soon. */
  | "overloaded"
  /** The user has exceeded its rate. Trying other nodes would evade the limit. */
  | "limited"
  /** A new connection may have newer credentials. */
  | "unauthenticated"
  | "permanent";

export class FailedAttempt {
  constructor(
    readonly failure: Failure,
    readonly error: HansaError,
  ) {}
}

const NODE_REASONS = new Set([
  "ACCESS_UNKNOWN",
  "AWAITING_READMISSION",
  "BACKLOG_FULL",
  "CLOCK_OUT_OF_BOUNDS",
  "CURSOR_TOO_OLD",
  "DAMAGED",
  "INDEX_BUILDING",
  "KEY_UNREACHABLE",
  "NOT_HERE",
  "RESIDENCY",
  "SHUTTING_DOWN",
  "STORE_FAILED",
]);

/**
 * Classifies an error that applied nothing. `SESSION_UNAVAILABLE` is permanent, so that the application can decide
 * whether to change the region or the level. So is `QUORUM_UNREACHABLE`, unless the call only `needsMajority` in any region.
 */
export function failureOf(reason: string, needsMajority: boolean): Failure {
  if (reason === "QUORUM_UNREACHABLE" && needsMajority) return "noQuorum";
  if (reason === "OVERLOADED") return "overloaded";
  if (reason === "RATE_LIMITED") return "limited";
  return NODE_REASONS.has(reason) ? "node" : "permanent";
}

const REJECTION_COST_MS = 50;
const SUCCESS_REFUND_MS = 5;
const DEBT_ALLOWED_MS = 2000;
/** How long the debt may be higher, so that the calls of a short burst keep all their retries. */
const BURST_ALLOWED_MS = 1000;

/**
 * Stops the retries to an endpoint that keeps returning `OVERLOADED`, so that they cannot sustain its overload.
 * A rejection adds debt, which time and successes repay.
 */
export class RetryBudget {
  #repaidAt = -Infinity;
  #allowedAt = -Infinity;

  rejected(now: number): void {
    const debt = Math.max(this.#repaidAt - now, 0);
    if (debt <= DEBT_ALLOWED_MS) this.#allowedAt = now;
    this.#repaidAt = now + Math.min(debt + REJECTION_COST_MS, 2 * DEBT_ALLOWED_MS);
  }

  succeeded(): void {
    this.#repaidAt -= SUCCESS_REFUND_MS;
  }

  isExhausted(now: number): boolean {
    return this.#repaidAt > now + DEBT_ALLOWED_MS && now >= this.#allowedAt + BURST_ALLOWED_MS;
  }
}
