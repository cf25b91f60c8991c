// Named consumers. The cluster stores a consumer's position and redelivers each change until it is acknowledged.

import { asPartOf } from "./calls.js";
import type { Start, StreamLevel } from "./changes.js";
import { performance } from "./clock.js";
import { HansaError, isTemporary } from "./errors.js";
import { execute } from "./execute.js";
import { callOptions } from "./operations.js";
import { checkOptions } from "./options.js";
import { randomId } from "./request-ids.js";
import { DEADLINE_MAX_MS, type Router } from "./router.js";
import { ignore, withScope, type Scope } from "./scope.js";
import type { Bytes, CallOptions, Change, ProjectionOptions } from "./types.js";
import * as wire from "./wire.js";

const WAIT_DEFAULT_MS = 10_000;
const WAIT_MAX_MS = 30_000;
/** The pause before a pull is repeated after a temporary error. */
const RETRY_PAUSE_MS = 200;
/** A cancellation can arrive before its pull, so it is repeated at this interval until the pull has ended. */
const CANCEL_EVERY_MS = 500;

/** The configuration of a consumer. It cannot be changed after the consumer is created. */
export interface ConsumerSpec {
  keyspace: string;
  keyPrefix?: Bytes;
  /** Excludes the key prefixes that are stored in other regions. */
  withoutParts?: boolean;
  /** Omits changes that are not `current`. */
  currentOnly?: boolean;
  level?: StreamLevel;
  /** At level stable, waits only for a majority of the replicas in each region that writes the keyspace. */
  writersOnly?: boolean;
  /** The number of nodes that can share the work, at most 32. The default is 8, or the number of shards if that is smaller. */
  slices?: number;
  /** The number of attempts after which a change becomes a dead letter. The default is 12. */
  tries?: number;
  /** The register keyspace that stores dead letters. Without it, a failed change is retried indefinitely. */
  deadLetters?: string;
  /** The starting position. The default is `now`. */
  from?: Start;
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
    /** The error that prevents reading or writing dead letters or parked changes. */
    trouble: string | undefined;
  }[];
}

/** The consumer does not store `fields`, so give every worker the same list. */
export interface ConsumerOptions extends ProjectionOptions {
  /** A change that is not acknowledged in this time counts as failed. From 1000 to 600000. The default is 30000. */
  answerWithinMs?: number;
}

export interface PullOptions {
  /** The maximum number of changes, at most 1000. The default is 100. */
  max?: number;
  /** The time to wait for the first change, at most 30000. The default is 10000. */
  waitMs?: number;
  /** Cancels the pull. Its changes go back to the node and do not use up a try. */
  signal?: AbortSignal;
}

/** One attempt to deliver a change. */
export interface Delivery {
  change: Change;
  /** Starts at 1. */
  attempt: number;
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
  why?: string;
  /** The delay before the next attempt, at most 300000. By default, it starts at 1 s and doubles. */
  afterMs?: number;
}

/** A worker of a named consumer. Any number of workers in any regions can share one consumer's changes. */
export class Consumer {
  readonly #router: Router;
  readonly #names: { keyspace: string; consumer: string };
  readonly #answerMs: number | undefined;
  readonly #fields: string[] | undefined;
  /** The node that answered last. It holds the worker's slices. */
  #node: string | undefined;

  /** @internal */
  constructor(router: Router, keyspace: string, name: string, options: ConsumerOptions) {
    this.#router = router;
    this.#names = { keyspace, consumer: name };
    this.#answerMs = wire.optionalDuration(options.answerWithinMs, "answerWithinMs", 1000);
    this.#fields = wire.fields(options.fields);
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

  async #pull(options: PullOptions): Promise<Delivery[]> {
    checkOptions("pull", options);
    const max = wire.count(options.max, "max");
    const waitMs = wire.duration(options.waitMs ?? WAIT_DEFAULT_MS, "waitMs", 0, WAIT_MAX_MS);
    return withScope(this.#router.calls, options.signal, (caller) => {
      const pullId = randomId();
      // The request outlives its caller, because a reply with changes may already be in flight.
      const request = this.#request(pullId, max, waitMs, caller);
      const result = caller.wait(request);
      const node = this.#node;
      this.#router.finishBeforeClose(result.catch(() => this.#abandon(pullId, node, request)));
      return result;
    });
  }

  async #ack(done: readonly Delivery[], failed: readonly Failed[], options: CallOptions): Promise<Delivery[]> {
    checkOptions("ack", options);
    for (const it of wire.list(failed, "failed")) checkOptions("a failed delivery", it);
    const all = [...done, ...failed.map((it) => it.delivery)];
    const ackAt = async (node: string) => {
      const value = {
        ...this.#names,
        done: done.filter((it) => it.node === node).map((it) => it.handle),
        failed: failed
          .filter((it) => it.delivery.node === node)
          .map((it) => ({
            handle: it.delivery.handle,
            why: it.why,
            afterMs: wire.optionalDuration(it.afterMs, "afterMs", 0),
          })),
      };
      const plan = { ...callOptions(options), effect: "read", node } as const;
      const lost = new Set((await execute(this.#router, { case: "ack", value }, plan)).reply.lost);
      return all.filter((it) => it.node === node && lost.has(it.handle));
    };
    return (await Promise.all([...new Set(all.map((it) => it.node))].map(ackAt))).flat();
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
        return reply.deliveries.map(({ change, attempt, handle }) => ({
          change: wire.change(change),
          attempt,
          handle,
          node,
          projection: receipt.projection,
        }));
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
      // The node may have sent changes in a reply that never arrived, or that ignored the fields.
      const isDiscarded = error instanceof HansaError && error.reason === "NOT_SERVED";
      if (isDiscarded || isTemporary(error)) await send(node, { cancelPull: pullId });
      return;
    }
    if (deliveries[0]) await send(deliveries[0].node, { released: deliveries.map((it) => it.handle) });
  }
}
