// The loop behind `Consumer.run`. A change moves from `waiting` through `running` to `results`.
//
// Handlers share the event loop with this code, and may block it. So the loop reads the clock before each start, and lets
// the event loop send its requests before it calls more handlers.

import { inspect } from "node:util";
import { isNativeError } from "node:util/types";

import { ANSWER_MIN_MS, leases, type Acks, type Lease } from "./acks.js";
import { clearInterval, nextTurn, performance, setInterval, sleep } from "./clock.js";
import type { Delivery, Failed } from "./consumer.js";
import { describe, isTemporary } from "./errors.js";
import { jitter } from "./scope.js";
import * as wire from "./wire.js";

/** The interval at which the loop checks its time limits. A gap of two ticks shows that the event loop was blocked. */
const TICK_MS = 100;
/** Beyond its free handlers, the worker pulls the changes that it expects to start in this time, up to this number. */
const AHEAD_MS = 1000;
const AHEAD_MAX = 100;
/** An unstarted change is released after this time, or after half of its timeout. */
const HOLD_MAX_MS = 3000;
/** A shorter wait for a handler is not worth an extension. */
const WAIT_IGNORED_MS = 50;
/** An extension is sent this long before the node's deadline. */
const EXTEND_MARGIN_MS = 2000;
/** After calling handlers for this long, the loop sends their results before it calls more. */
const TURN_MS = 10;
const RETRY_PAUSE_MS = 500;
/** The node's limit. */
const PULL_MAX = 1000;
/** These limits keep an acknowledgment below 1 MiB. The node records only the first 1024 bytes of a reason. */
const RESULTS_MAX = 250;
const WHY_LENGTH_MAX = 1024;
const STILL_RUNNING = "an earlier attempt of the change is still running";

/** Processes one change. The change is done when the function returns or its promise resolves. */
export type Handler = (delivery: Delivery) => unknown;

/** A handler throws this error to fail its change and to choose the delay before the next try, at most 300000. */
export class RetryAfter extends Error {
  override readonly name = "RetryAfter";
  readonly afterMs: number;

  constructor(afterMs: number, why = "the handler asked for a retry") {
    super(why);
    this.afterMs = wire.duration(afterMs, "afterMs", 0);
  }
}

interface Job {
  delivery: Delivery;
  key: string;
  arrivedAt: number;
  lease: Lease;
}

type Result = Failed & { outcome: "done" | "failed" | "released" };

/** @internal */
export interface WorkerSetup {
  handler: Handler;
  concurrency: number;
  answerMs: number;
  signal: AbortSignal | undefined;
  acks: Acks;
  pull(max: number, signal: AbortSignal): Promise<Delivery[]>;
}

/** @internal */
export class Worker {
  #waiting: Job[] = [];
  /** By partition key. */
  readonly #running = new Map<string, Job>();
  /** The unsent results for each node that has an acknowledgment in flight or due. */
  readonly #results = new Map<string, Result[]>();
  /** Cancels the open pull. */
  #pulling: AbortController | undefined;
  #pullAfter = 0;
  /** The recent average duration of a handler. While it is infinite, the worker pulls only for free handlers. */
  #meanMs = Infinity;
  #tickedAt = performance.now();
  /** The time since which the event loop has not been seen to run freely. */
  #blockedSince: number | undefined;
  #failure: { error: unknown } | undefined;
  #wake = () => {};
  readonly #holdMs: number;

  constructor(private readonly setup: WorkerSetup) {
    this.#holdMs = Math.min(setup.answerMs / 2, HOLD_MAX_MS);
  }

  async run(): Promise<void> {
    const ticker = setInterval(() => this.#tick(), TICK_MS);
    try {
      while (!this.#isStopping || this.#pulling || this.#waiting.length + this.#running.size + this.#results.size > 0) {
        const woken = new Promise<void>((resolve) => (this.#wake = resolve));
        await nextTurn();
        this.#releaseStale();
        this.#extendOwed();
        this.#warnIfOverdue();
        this.#managePull();
        await nextTurn();
        this.#startHandlers();
        await woken;
      }
    } finally {
      clearInterval(ticker);
    }
    if (this.#failure) throw this.#failure.error;
  }

  get #isStopping(): boolean {
    return this.#failure !== undefined || this.setup.signal?.aborted === true;
  }

  #tick(): void {
    const now = performance.now();
    this.#blockedSince = now - this.#tickedAt > 2 * TICK_MS ? (this.#blockedSince ?? this.#tickedAt) : undefined;
    this.#tickedAt = now;
    this.#wake();
  }

  /** Returns the earliest time at which a reply that is read now can have arrived. */
  #earliestArrival(): number {
    const now = performance.now();
    return this.#blockedSince ?? (now - this.#tickedAt > 2 * TICK_MS ? this.#tickedAt : now);
  }

  /** Returns the waiting changes whose key has no running handler. */
  #ready(): Job[] {
    return this.#waiting.filter((it) => !this.#running.has(it.key));
  }

  /** Returns the running changes that have not outlived their deadline. */
  #active(): Job[] {
    const now = performance.now();
    return [...this.#running.values()].filter(({ lease }) => now < (lease.owed ?? lease.deadline));
  }

  #warnIfOverdue(): void {
    const overdue = this.#running.size - this.#active().length;
    if (overdue === 0) return;
    const text =
      `${overdue} handler(s) are still running after their deadline, so their changes can be delivered again: ` +
      "unless they hang, call `extend` or raise `answerWithinMs`";
    this.setup.acks.warnRarely("HANSA_HANDLER_OVERDUE", text);
  }

  #isStale(job: Job): boolean {
    return this.#isStopping || performance.now() - job.arrivedAt >= this.#holdMs;
  }

  #releaseStale(): void {
    const stale = new Set(this.#waiting.filter((it) => this.#isStale(it)));
    // The handlers are slower than measured. Without the reset, a hung worker would keep taking changes from the others.
    if ([...stale].some((it) => !this.#running.has(it.key))) this.#meanMs = Infinity;
    this.#giveBack((it) => stale.has(it));
  }

  /** Reports a result for waiting changes without starting them. */
  #giveBack(isChosen: (job: Job) => boolean): void {
    for (const { delivery, key } of this.#waiting.filter(isChosen)) {
      // A release uses no try, so a change whose handler hangs would never become a dead letter.
      const isHung = delivery.attempt > 1 && this.#running.has(key) && !this.#isStopping;
      this.#report(isHung ? { delivery, outcome: "failed", why: STILL_RUNNING } : { delivery, outcome: "released" });
    }
    this.#waiting = this.#waiting.filter((it) => !isChosen(it));
  }

  #managePull(): void {
    const ready = this.#ready();
    if (this.#isStopping || [...ready, ...this.#active()].some((it) => it.delivery.alone)) {
      return this.#pulling?.abort();
    }
    if (this.#pulling || performance.now() < this.#pullAfter) return;
    const { concurrency } = this.setup;
    const aheadMs = Math.min(AHEAD_MS, this.#holdMs / 2);
    const ahead = Math.min(Math.floor((aheadMs * concurrency) / this.#meanMs), AHEAD_MAX);
    const wanted = concurrency - this.#running.size + ahead - ready.length;
    // The reserve is refilled when half of it is used, so that pulls are not small.
    if (wanted > ahead / 2) void this.#pull(Math.min(wanted, PULL_MAX));
  }

  async #pull(max: number): Promise<void> {
    const { signal } = (this.#pulling = new AbortController());
    const sentAt = performance.now();
    try {
      const deliveries = await this.setup.pull(max, signal);
      const arrivedAt = Math.max(sentAt, this.#earliestArrival());
      for (const delivery of deliveries) {
        const lease = { deadline: arrivedAt + this.setup.answerMs };
        leases.set(delivery, lease);
        this.#waiting.push({ delivery, key: delivery.change.key.toString("latin1"), arrivedAt, lease });
      }
    } catch (error) {
      if (!signal.aborted) this.#pullAfter = performance.now() + this.#onError(error);
    }
    this.#pulling = undefined;
    this.#wake();
  }

  #startHandlers(): void {
    const until = performance.now() + TURN_MS;
    // The next handler may block too, so the results get until the next tick to reach the node.
    if (this.#blockedSince !== undefined && this.#results.size > 0) return;
    if (this.#active().some((it) => it.delivery.alone)) return;
    for (const job of this.#ready()) {
      if (this.#running.size >= this.setup.concurrency) return;
      if (this.#isStale(job) || performance.now() > until) return this.#wake();
      if (this.#running.has(job.key)) continue;
      if (job.delivery.alone) {
        // If this change crashes the process, no other change may be lost with it.
        this.#giveBack((it) => it !== job);
        if (this.#active().length === 0 && this.#results.size === 0 && !this.#pulling) void this.#handle(job);
        return;
      }
      void this.#handle(job);
    }
  }

  async #handle(job: Job): Promise<void> {
    const { handler, answerMs, acks } = this.setup;
    const { delivery, key, lease } = job;
    const startedAt = performance.now();
    this.#waiting.splice(this.#waiting.indexOf(job), 1);
    this.#running.set(key, job);
    if (startedAt - job.arrivedAt > WAIT_IGNORED_MS) lease.owed = startedAt + answerMs;
    let result: Result = { delivery, outcome: "done" };
    try {
      await handler(delivery);
    } catch (error) {
      const why = describeFailure(error).slice(0, WHY_LENGTH_MAX);
      const afterMs = error instanceof RetryAfter ? error.afterMs : undefined;
      const stack = error instanceof Error && afterMs === undefined ? error.stack : undefined;
      acks.warn("HANSA_HANDLER_FAILED", `the handler failed in attempt ${delivery.attempt}: ${why}`, stack);
      result = { delivery, outcome: "failed", why, afterMs };
    }
    const tookMs = performance.now() - startedAt;
    this.#meanMs = this.#meanMs === Infinity ? tookMs : 0.8 * this.#meanMs + 0.2 * tookMs;
    this.#running.delete(key);
    this.#report(result);
    this.#wake();
  }

  /** Gives a running change back the time for which it waited, shortly before the node's deadline. */
  #extendOwed(): void {
    const now = performance.now();
    for (const { delivery, lease } of this.#running.values()) {
      const { owed, deadline, renewal } = lease;
      if (owed === undefined || renewal || now >= owed || now < deadline - EXTEND_MARGIN_MS) continue;
      lease.renewal = this.setup.acks
        .extend([delivery], Math.max(Math.ceil(owed - now), ANSWER_MIN_MS))
        .then(
          () => void (lease.owed = undefined),
          (error: unknown) => sleep(this.#onError(error)),
        )
        .finally(() => (lease.renewal = undefined));
    }
  }

  #report(result: Result): void {
    const { node } = result.delivery;
    const queue = this.#results.get(node);
    if (queue) queue.push(result);
    else void this.#send(node, [result]);
  }

  /** Sends results to a node, one acknowledgment at a time, until the queue is empty. */
  async #send(node: string, queue: Result[]): Promise<void> {
    const { acks } = this.setup;
    this.#results.set(node, queue);
    // The results that become known together are sent together.
    await Promise.resolve();
    while (queue.length > 0) {
      const [batch, isLastTry] = [queue.slice(0, RESULTS_MAX), this.#isStopping];
      const having = (outcome: Result["outcome"]) => batch.filter((it) => it.outcome === outcome);
      try {
        await acks.send({
          done: having("done").map((it) => it.delivery),
          failed: having("failed"),
          released: having("released").map((it) => it.delivery),
        });
        queue.splice(0, batch.length);
      } catch (error) {
        if (isTemporary(error) && !isLastTry) {
          await sleep(this.#onError(error));
          continue;
        }
        if (!isTemporary(error)) this.#failure ??= { error };
        const text = `the worker stops without reporting ${queue.length} change(s), which will be delivered again`;
        acks.warn("HANSA_UNSENT_ACK", `${text}: ${describe(error)}`);
        break;
      }
    }
    this.#results.delete(node);
    this.#wake();
  }

  /** Logs a temporary error, or stops the worker after any other. Returns the pause before the next attempt. */
  #onError(error: unknown): number {
    if (!isTemporary(error)) {
      this.#failure ??= { error };
      return 0;
    }
    this.setup.acks.warnRarely("HANSA_RETRYING", `the worker retries after a temporary error: ${error.message}`);
    return error.retryAfterMs ?? jitter(RETRY_PAUSE_MS);
  }
}

/** Returns the text of anything that a handler can throw. */
function describeFailure(error: unknown): string {
  if (error instanceof Error || isNativeError(error)) return String(error.message || error.name);
  return typeof error === "string" ? error : inspect(error);
}
