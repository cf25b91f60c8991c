// Tracks how long writes take at an endpoint, and detects a node that responds but completes no writes.

import { performance } from "./clock.js";

/** Writes that take a similar time. The level of a `default` write is not known to the client. */
export type WriteClass = "local" | "remote" | "default";

/** An endpoint is stalled once its writes have had no outcome for this long. */
export const STALLED_AFTER_MS = 1000;
/** The interval at which a stalled endpoint gets one write, which shows whether it has recovered. */
const TRIAL_EVERY_MS = 5000;
/** Covers scheduling delays. */
const MARGIN_MS = 20;
/** During a bulk load, writes queue for seconds. A larger headroom would reject writes that can finish. */
const HEADROOM_MAX_MS = 250;
/** How long the queue for slots counts as overloaded after it has made a write too late. */
const OVERLOAD_LASTS_MS = 1000;

/** The state of one class of writes at one endpoint. */
export class WriteHealth {
  #peakMs = 0;
  #overloadedUntil = -Infinity;
  #completedAt = -Infinity;
  /** The time since which writes have been waiting without any of them completing. */
  #missedSince = Infinity;
  /** Undefined unless the endpoint is stalled. */
  #nextTrial: number | undefined;

  /** A slower write raises the peak at once. A faster write lowers it by at most one eighth. */
  recordTime(ms: number): void {
    this.#peakMs = Math.max(ms, (this.#peakMs * 7) / 8);
  }

  /**
   * Decides whether a write is sent that has waited `queuedMs` for its slot. In a lasting overload, the waiting writes
   * would fill their whole deadline, and delay later writes for as long.
   */
  admits(roundTripMs: number, totalMs: number, queuedMs: number, leftMs: number): boolean {
    const now = performance.now();
    const isLate = leftMs < this.#neededMs(roundTripMs, totalMs);
    const isExcess = (isLate || now < this.#overloadedUntil) && queuedMs > totalMs / 4;
    if (isExcess) this.#overloadedUntil = now + OVERLOAD_LASTS_MS;
    return !isLate && !isExcess;
  }

  /**
   * Returns the time that must be left of a call's total time for its write to be sent. A write that is sent later
   * usually ends with an unknown outcome. The result is at most half of the total, so a call that has not waited is sent.
   */
  #neededMs(roundTripMs: number, totalMs: number): number {
    const peak = Math.max(this.#peakMs, roundTripMs);
    return Math.min(peak + Math.min(peak / 2, HEADROOM_MAX_MS) + MARGIN_MS, totalMs / 2);
  }

  get isStalled(): boolean {
    return this.#nextTrial !== undefined && performance.now() < this.#nextTrial;
  }

  /** If the endpoint is stalled, this write is the trial. */
  sent(): void {
    if (this.#nextTrial !== undefined) this.#nextTrial = performance.now() + TRIAL_EVERY_MS;
  }

  completed(): void {
    this.#completedAt = performance.now();
    this.#missedSince = Infinity;
    this.#nextTrial = undefined;
  }

  /** Records that a write has had no outcome since `sentAt`. */
  missed(sentAt: number, roundTripMs: number): void {
    const now = performance.now();
    // A write that was abandoned this early shows nothing about the node.
    if (now < sentAt + roundTripMs + MARGIN_MS) return;
    this.#missedSince = Math.min(this.#missedSince, Math.max(this.#completedAt, sentAt));
    if (now - this.#missedSince >= STALLED_AFTER_MS) this.#nextTrial ??= now + TRIAL_EVERY_MS;
  }
}
