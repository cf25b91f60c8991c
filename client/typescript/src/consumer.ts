// Named consumers. The cluster stores a consumer's position and redelivers each change until it is acknowledged.

import { Acks, ANSWER_DEFAULT_MS, ANSWER_MAX_MS, ANSWER_MIN_MS, leases } from "./acks.js";
import { asPartOf } from "./calls.js";
import type { Start, StreamLevel } from "./changes.js";
import { performance } from "./clock.js";
import { invalid, isTemporary } from "./errors.js";
import { execute } from "./execute.js";
import { checkOptions } from "./options.js";
import { randomId } from "./request-ids.js";
import { DEADLINE_MAX_MS, type Router } from "./router.js";
import { ignore, withScope, type Scope } from "./scope.js";
import type { Bytes, CallOptions, Change, ProjectionOptions } from "./types.js";
import * as wire from "./wire.js";
import { Worker, type Handler } from "./worker.js";

const WAIT_DEFAULT_MS = 10_000;
const WAIT_MAX_MS = 30_000;
/** The pause before a pull is repeated after a temporary error. */
const RETRY_PAUSE_MS = 200;
/** A cancellation can arrive before its pull, so it is repeated at this interval until the pull has ended. */
const CANCEL_EVERY_MS = 500;
/** `run` waits this long for the node to take back the changes of a cancelled pull. */
const CANCEL_WAIT_MS = 2000;

/** The configuration of a consumer. It cannot be changed after the consumer is created. */
export interface ConsumerSpec {
  keyspace: string;
  keyPrefix?: Bytes;
  /** Excludes the key prefixes that are stored in other regions. */
  withoutParts?: boolean | undefined;
  /** Omits changes that are not `current`. */
  currentOnly?: boolean | undefined;
  level?: StreamLevel | undefined;
  /** At level stable, waits only for a majority of the replicas in each region that writes the keyspace. */
  writersOnly?: boolean | undefined;
  /** The number of nodes that can share the work, at most 32. The default is 8, or the number of shards if that is smaller. */
  slices?: number | undefined;
  /** The number of attempts after which a change becomes a dead letter. The default is 12. */
  tries?: number | undefined;
  /** The register keyspace that stores dead letters. Without it, a failed change is retried indefinitely. */
  deadLetters?: string | undefined;
  /** The starting position. The default is `now`. */
  from?: Start | undefined;
}

/** The last saved state of a consumer, up to five seconds old. */
export interface ConsumerStatus {
  name: string;
  spec: Omit<ConsumerSpec, "from">;
  slices: {
    /** The node that holds the slice. Undefined while no worker is pulling. */
    node: string | undefined;
    /** The age of the oldest change that is not done. */
    lagMs: number;
    /** The number of changes that are being retried. */
    failing: number;
    /** The total number of dead letters. */
    dead: bigint;
    /** The total number of deliveries that were not acknowledged in time. */
    late?: bigint;
    /** The error that prevents reading or writing dead letters or parked changes. */
    trouble: string | undefined;
  }[];
}

/** The consumer does not store `fields`, so give every worker the same list. */
export interface ConsumerOptions extends ProjectionOptions {
  /**
   * A change that is not acknowledged in this time is delivered again. The time starts when `run` calls the handler, or when
   * `pull` returns. From 1000 to 600000. The default is 30000.
   */
  answerWithinMs?: number | undefined;
}

export interface RunOptions {
  /** The maximum number of handlers that run at the same time. The default is 1. */
  concurrency?: number | undefined;
  /** Stops the worker. It releases the unstarted changes, waits for the running handlers and sends their results. */
  signal?: AbortSignal | undefined;
}

export interface PullOptions {
  /** The maximum number of changes, at most 1000. The default is 100. */
  max?: number | undefined;
  /** The time to wait for the first change, at most 30000. The default is 10000. */
  waitMs?: number | undefined;
  /** Cancels the pull. Its changes go back to the node and do not use up a try. */
  signal?: AbortSignal | undefined;
}

/** One attempt to deliver a change. */
export interface Delivery {
  change: Change;
  /** Starts at 1. */
  attempt: number;
  /** Whether an earlier delivery timed out. Process the change while no other is processed, as `run` does. */
  alone?: boolean;
  /** Identifies the delivery at its node. */
  handle: string;
  /** The node that delivered the change and accepts its acknowledgment. */
  node: string;
  /** The fields to which the change was limited, as in `Receipt`. */
  projection?: string[];
}

/** A negative acknowledgment: processing failed, and the change should be delivered again. */
export interface Failed {
  delivery: Delivery;
  /** Recorded if the change becomes a dead letter. */
  why?: string | undefined;
  /** The delay before the next attempt, at most 300000. By default, it starts at 1 s and doubles. */
  afterMs?: number | undefined;
}

/** A worker of a named consumer. Any number of workers in any regions can share one consumer's changes. */
export class Consumer {
  readonly #router: Router;
  readonly #names: { keyspace: string; consumer: string };
  readonly #acks: Acks;
  readonly #answerMs: number | undefined;
  readonly #fields: string[] | undefined;
  /** The node that answered last. It holds the worker's slices. */
  #node: string | undefined;

  /** @internal */
  constructor(router: Router, keyspace: string, name: string, options: ConsumerOptions) {
    this.#router = router;
    this.#names = { keyspace, consumer: name };
    this.#acks = new Acks(router, this.#names);
    this.#answerMs = wire.optionalDuration(options.answerWithinMs, "answerWithinMs", ANSWER_MIN_MS);
    this.#fields = wire.fields(options.fields);
  }

  /**
   * Calls `handler` for each change, and acknowledges the change as done, or as failed if the handler throws. The changes of
   * one partition key are handled one at a time, in order.
   *
   * Resolves after `signal` has stopped the worker, and rejects after a permanent error. Temporary errors are retried.
   */
  run(handler: Handler, options: RunOptions = {}): Promise<void> {
    return asPartOf({ call: "run", keyspace: this.#names.keyspace }, () => this.#run(handler, options));
  }

  /**
   * Pulls changes, at most one for each partition key. Returns an empty array if none arrives in time. Temporary errors are
   * retried until the wait is over.
   */
  pull(options: PullOptions = {}): Promise<Delivery[]> {
    return asPartOf({ call: "pull", keyspace: this.#names.keyspace }, () => this.#pull(options));
  }

  /**
   * Acknowledges changes as done or failed. Repeating an acknowledgment is harmless.
   *
   * Returns the deliveries that are no longer valid, because their node failed or the acknowledgment came too late. Their
   * changes are delivered again.
   */
  ack(done: readonly Delivery[], failed: readonly Failed[] = [], options: CallOptions = {}): Promise<Delivery[]> {
    return asPartOf({ call: "ack", keyspace: this.#names.keyspace }, () => this.#ack(done, failed, options));
  }

  /**
   * Sets the deadline of deliveries to `answerWithinMs` from now, which must be from 1000 to 600000. Returns the deliveries
   * that are no longer valid, as `ack` does.
   */
  extend(deliveries: readonly Delivery[], answerWithinMs: number, options: CallOptions = {}): Promise<Delivery[]> {
    const origin = { call: "extend", keyspace: this.#names.keyspace };
    return asPartOf(origin, () => this.#extend(deliveries, answerWithinMs, options));
  }

  /** `onCleanup` receives the work that returns the pull's changes to the node if the pull fails. */
  async #pull(options: PullOptions, onCleanup?: (cleanup: Promise<unknown>) => void): Promise<Delivery[]> {
    checkOptions("pull", options);
    const max = wire.count(options.max, "max");
    const waitMs = wire.duration(options.waitMs ?? WAIT_DEFAULT_MS, "waitMs", 0, WAIT_MAX_MS);
    return withScope(this.#router.calls, options.signal, (caller) => {
      const pullId = randomId();
      // The request outlives its caller, because a reply with changes may already be in flight.
      const request = this.#request(pullId, max, waitMs, caller);
      const result = caller.wait(request);
      const node = this.#node;
      const cleanup = result.catch(() => this.#abandon(pullId, node, request));
      this.#router.finishBeforeClose(cleanup);
      onCleanup?.(cleanup);
      return result;
    });
  }

  async #ack(done: readonly Delivery[], failed: readonly Failed[], options: CallOptions): Promise<Delivery[]> {
    checkOptions("ack", options);
    for (const it of wire.list(failed, "failed")) checkOptions("a failed delivery", it);
    return this.#acks.send({ done, failed }, options);
  }

  async #extend(deliveries: readonly Delivery[], answerWithinMs: number, options: CallOptions): Promise<Delivery[]> {
    checkOptions("extend", options);
    const answerMs = wire.duration(answerWithinMs, "answerWithinMs", ANSWER_MIN_MS, ANSWER_MAX_MS);
    const held = wire.list(deliveries, "deliveries").flatMap((it) => leases.get(it) ?? []);
    // An extension by `run` must not replace this one.
    for (const lease of held) lease.owed = undefined;
    await Promise.all(held.map((it) => it.renewal));
    return this.#acks.extend(deliveries, answerMs, options);
  }

  async #run(handler: Handler, options: RunOptions): Promise<void> {
    if (typeof handler !== "function")
      throw invalid("`handler` must be a function, followed by the options", "handler");
    checkOptions("run", options);
    const { concurrency = 1, signal } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw invalid("`concurrency` must be an integer of at least 1", "concurrency");
    }
    if (signal !== undefined && typeof signal?.aborted !== "boolean") {
      throw invalid("`signal` must be an AbortSignal, such as the `signal` of an AbortController", "signal");
    }
    const pull = async (max: number, signal: AbortSignal) => {
      let cleanup: Promise<unknown> = Promise.resolve();
      try {
        return await this.#pull({ max, signal }, (it) => (cleanup = it));
      } finally {
        if (signal.aborted) await this.#router.shared.lifetime.waitAtMost(CANCEL_WAIT_MS, cleanup).catch(ignore);
      }
    };
    const answerMs = this.#answerMs ?? ANSWER_DEFAULT_MS;
    await new Worker({ handler, concurrency, signal, answerMs, acks: this.#acks, pull }).run();
  }

  async #request(pullId: bigint, max: number | undefined, waitMs: number, caller: Scope): Promise<Delivery[]> {
    const router = this.#router;
    const until = performance.now() + waitMs;
    for (;;) {
      try {
        const { reply, receipt } = await execute(
          router,
          { case: "pull", value: { ...this.#names, max, waitMs, answerMs: this.#answerMs, pullId } },
          {
            effect: "read",
            options: { fields: this.#fields },
            node: this.#node,
            deadlineMs: Math.min(waitMs + router.deadlineMs, DEADLINE_MAX_MS),
            parent: router.shared.lifetime,
          },
        );
        const node = (this.#node = receipt.servedBy);
        const deadline = performance.now() + (this.#answerMs ?? ANSWER_DEFAULT_MS);
        const { projection } = receipt;
        return reply.deliveries.map(({ change, attempt, alone, handle }) => {
          const delivery = { change: wire.change(change), attempt, alone, handle, node, projection };
          leases.set(delivery, { deadline });
          return delivery;
        });
      } catch (error) {
        waitMs = Math.floor(until - performance.now() - RETRY_PAUSE_MS);
        if (!isTemporary(error) || waitMs <= 0) {
          this.#node = undefined;
          throw error;
        }
        await caller.sleep(RETRY_PAUSE_MS).catch(() => Promise.reject(error));
      }
    }
  }

  /** Ends a pull whose caller did not receive a result, and returns its changes to the node. */
  async #abandon(pullId: bigint, node: string | undefined, request: Promise<Delivery[]>): Promise<void> {
    const { lifetime } = this.#router.shared;
    const send = (to: string | undefined, value: { cancelPull: bigint } | { released: string[] }) =>
      execute(
        this.#router,
        { case: "ack", value: { ...this.#names, ...value } },
        { effect: "read", node: to, parent: lifetime },
      ).catch(ignore);
    let deliveries;
    try {
      deliveries = await lifetime.waitAtMost(0, request);
      while (!deliveries) {
        await send(node, { cancelPull: pullId });
        deliveries = await lifetime.waitAtMost(CANCEL_EVERY_MS, request);
      }
    } catch (error) {
      // The node may have sent changes in a reply that never arrived.
      if (isTemporary(error)) await send(node, { cancelPull: pullId });
      return;
    }
    if (deliveries[0]) await send(deliveries[0].node, { released: deliveries.map((it) => it.handle) });
  }
}
