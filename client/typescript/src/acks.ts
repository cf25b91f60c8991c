// Acknowledgments and extensions of a consumer's deliveries, and the warnings about late ones.

import { performance } from "./clock.js";
import type { Delivery, Failed } from "./consumer.js";
import { execute } from "./execute.js";
import { callOptions } from "./operations.js";
import type { Router } from "./router.js";
import type { CallOptions } from "./types.js";
import * as wire from "./wire.js";

/** The range and the default of a delivery's timeout, as the node defines them. */
export const ANSWER_MIN_MS = 1000;
export const ANSWER_DEFAULT_MS = 30_000;
export const ANSWER_MAX_MS = 600_000;
/** A consumer emits each recurring warning at most once in this time. */
const WARN_EVERY_MS = 10_000;

/** What this process knows about the time limit of a delivery. Times are values of `performance.now()`. */
export interface Lease {
  /** The time at which the node takes the change back. */
  deadline: number;
  /** The later deadline that `run` still has to request, because the change waited for a handler. */
  owed?: number;
  /** That request, while it is in flight. It never rejects. */
  renewal?: Promise<void>;
}

export const leases = new WeakMap<Delivery, Lease>();

export interface Outcomes {
  done: readonly Delivery[];
  failed: readonly Failed[];
  released?: readonly Delivery[];
}

export class Acks {
  readonly #warnedAt = new Map<string, number>();
  /** The late acknowledgments that no warning has reported yet, and how many of them the node rejected. */
  #unreported = { late: 0, lost: 0 };

  constructor(
    private readonly router: Router,
    private readonly names: { keyspace: string; consumer: string },
  ) {}

  /** Returns the done and failed deliveries that were lost. */
  async send({ done, failed, released = [] }: Outcomes, options: CallOptions = {}): Promise<Delivery[]> {
    const sentAt = performance.now();
    const answered = [...done, ...failed.map((it) => it.delivery)];
    const lost = await atEachNode([...answered, ...released], async (node) => {
      const value = {
        done: handlesAt(node, done),
        released: handlesAt(node, released),
        failed: failed
          .filter((it) => it.delivery.node === node)
          .map((it) => ({
            handle: it.delivery.handle,
            why: it.why,
            afterMs: wire.optionalDuration(it.afterMs, "afterMs", 0),
          })),
      };
      const lost = new Set((await this.#request(node, value, options)).lost);
      return answered.filter((it) => it.node === node && lost.has(it.handle));
    });
    const overdue = answered.filter((it) => sentAt > (leases.get(it)?.deadline ?? Infinity));
    this.#reportLate(new Set([...overdue, ...lost]).size, lost.length);
    return lost;
  }

  /** Returns the deliveries that were lost. */
  extend(deliveries: readonly Delivery[], answerMs: number, options: CallOptions = {}): Promise<Delivery[]> {
    return atEachNode(deliveries, async (node) => {
      const extensions = handlesAt(node, deliveries).map((handle) => ({ handle, answerMs }));
      const reply = await this.#request(node, { extensions }, options);
      const lost = new Set(reply.lost);
      const own = deliveries.filter((it) => it.node === node);
      for (const delivery of own) {
        const lease = leases.get(delivery);
        if (lease && !lost.has(delivery.handle)) lease.deadline = performance.now() + answerMs;
      }
      return own.filter((it) => lost.has(it.handle));
    });
  }

  warn(code: string, text: string, detail?: string): void {
    const { consumer, keyspace } = this.names;
    const message = `consumer \`${consumer}\` in keyspace \`${keyspace}\`: ${text}`;
    process.emitWarning(message, { type: "HansaWarning", code, detail });
  }

  /** Like `warn`, unless a warning with this code is recent. Returns whether it has warned. */
  warnRarely(code: string, text: string): boolean {
    const now = performance.now();
    if (now < (this.#warnedAt.get(code) ?? -Infinity) + WARN_EVERY_MS) return false;
    this.#warnedAt.set(code, now);
    this.warn(code, text);
    return true;
  }

  async #request(node: string, value: object, options: CallOptions) {
    const plan = { ...callOptions(options), effect: "read", node } as const;
    return (await execute(this.router, { case: "ack", value: { ...this.names, ...value } }, plan)).reply;
  }

  #reportLate(late: number, lost: number): void {
    if (late === 0) return;
    const total = (this.#unreported = { late: this.#unreported.late + late, lost: this.#unreported.lost + lost });
    const text =
      `${total.late} acknowledgment(s) came after the timeout or a failover, and ${total.lost} change(s) will be ` +
      "delivered again: call `extend` in long jobs, raise `answerWithinMs`, or pull fewer changes";
    if (this.warnRarely("HANSA_LATE_ACK", text)) this.#unreported = { late: 0, lost: 0 };
  }
}

/** Only the node that delivered a change accepts a request about it. */
async function atEachNode(
  deliveries: readonly Delivery[],
  request: (node: string) => Promise<Delivery[]>,
): Promise<Delivery[]> {
  return (await Promise.all([...new Set(deliveries.map((it) => it.node))].map(request))).flat();
}

function handlesAt(node: string, deliveries: readonly Delivery[]): string[] {
  return deliveries.filter((it) => it.node === node).map((it) => it.handle);
}
