// Change streams. A stream is a series of calls, each of which passes the cursor from the previous reply.

import { asPartOf } from "./calls.js";
import { performance } from "./clock.js";
import { amend, HansaError, invalid, isTemporary, type Origin } from "./errors.js";
import { execute } from "./execute.js";
import type * as pb from "./generated/hansa/v1/kv_pb.js";
import { checkOptions } from "./options.js";
import { Prober } from "./probe.js";
import { DEADLINE_MAX_MS, type Router } from "./router.js";
import { Semaphore, withScope, type Scope } from "./scope.js";
import type { Bytes, Change, ProjectionOptions, Receipt } from "./types.js";
import * as wire from "./wire.js";

/** The time that one call waits for a change. */
const WAIT_MS = 10_000;
/** The pause after a failed call. */
const PAUSE_MS = 500;
const FROM_ROWS = { case: "rows", value: true } as const;
/** The errors which show a running watch that its keyspace or its cluster may be lost. */
const LOSS_REASONS = ["DAMAGED", "WRONG_ENDPOINT"];
/** The errors that can occur until a lost keyspace and the access rules are restored. */
const RESTORE_REASONS = [...LOSS_REASONS, "CURSOR_INVALID", "UNKNOWN_KEYSPACE", "UNAUTHENTICATED", "ACCESS_DENIED"];
/** How long a watch retries after these errors. They are then final, because a restore may never come. */
const RESTORE_WAIT_MS = 15 * 60_000;

/** `rows` starts with the existing rows. A date starts with the changes made at or after that time. */
export type Start = "now" | "rows" | Date;

/**
 * `stable` delivers a change only after every region has stored it, in the same order at every node. `strong` delivers only
 * versions that a strong read can return.
 */
export type StreamLevel = "eventual" | "stable" | "strong";

export interface WatchOptions extends ProjectionOptions {
  /** Limits the stream to one partition key. */
  key?: Bytes;
  /** Limits the stream to sort keys with this prefix. Requires `key`. */
  sortPrefix?: Bytes;
  /** Limits the stream to partition keys with this prefix. */
  keyPrefix?: Bytes;
  /** The default is `eventual`. */
  level?: StreamLevel | undefined;
  /** At level stable, waits only for a majority of the replicas in each region that writes the keyspace. */
  writersOnly?: boolean | undefined;
  /** Orders only the changes of each key, so that a failed node does not hold back the changes of the other nodes. */
  orderByKey?: boolean | undefined;
  /** Omits the values. */
  keysOnly?: boolean | undefined;
  /** Reports a change when a value expires. A watch does this by default, except at level strong. */
  ends?: boolean | undefined;
  /** Limits the stream to one of several equal slices of the shards. Slices are numbered from 0. */
  slice?: { index: number; of: number };
  /** Excludes the key prefixes that are stored in other regions. */
  withoutParts?: boolean | undefined;
  /** Ends the stream, which then fails with `CANCELLED`. */
  signal?: AbortSignal | undefined;
  /** Receives each temporary error that the iteration retries. If it throws, the iteration ends. */
  onError?: ((error: HansaError) => void) | undefined;
}

export interface ChangesOptions extends WatchOptions {
  /** The default is `now`. A cursor resumes after the page that returned it. */
  from?: Start | { cursor: string } | undefined;
  /** Omits changes that are not `current`. */
  currentOnly?: boolean | undefined;
}

export interface ChangePage {
  changes: Change[];
  /** The position after this page, valid at any node. Save it after processing the page. */
  cursor: string;
  /** Whether more data is available immediately. The initial scan is complete at the first page where this is false. */
  more: boolean;
  /** Whether changes may be delivered again. */
  again: boolean;
  /** Whether a watch has restarted with the existing rows. Discard your copy before you apply this page. */
  reset: boolean;
  /** At level stable, the nodes that the stream is waiting for. */
  waitsFor: string[];
  /** Periods in which a region acknowledged writes that have since been lost. */
  lost: { region: string; from: Date | undefined; to: Date }[];
  receipt: Receipt;
}

/**
 * The pages of changes to a keyspace, in order. The first page arrives immediately, and an idle stream yields an empty page
 * every ten seconds.
 *
 * Iteration retries temporary errors and ends only by throwing. A stream holds no resources between pages.
 */
export class Changes implements AsyncIterable<ChangePage> {
  readonly #router: Router;
  readonly #origin: Origin;
  readonly #filter;
  readonly #level: pb.Level;
  readonly #fields: string[] | undefined;
  readonly #restarts: boolean;
  readonly #signal: AbortSignal | undefined;
  readonly #onError: WatchOptions["onError"];
  readonly #prober: Prober;
  readonly #turn = new Semaphore(1);
  #from: pb.ChangesRequest["from"];
  #waitMs = 0;
  #hasRestarted = false;
  #hasFailed = false;
  #hasDelivered = false;
  /** The end of the wait for a restore, if a watch has seen a sign of a loss since its last page. */
  #retriesUntil: number | undefined;
  /** The projection of the last page as JSON. Undefined until the first page after a start or a restart. */
  #projection: string | undefined;

  /** @internal */
  constructor(router: Router, call: "changes" | "watch", keyspace: string, options: ChangesOptions) {
    this.#router = router;
    this.#origin = { call, keyspace };
    this.#filter = {
      keyspace,
      key: wire.optionalBytes(options.key, "key"),
      sortPrefix: wire.optionalBytes(options.sortPrefix, "sortPrefix"),
      keyPrefix: wire.optionalBytes(options.keyPrefix, "keyPrefix"),
      currentOnly: options.currentOnly,
      ends: options.ends,
      keysOnly: options.keysOnly,
      ...wire.slice(options.slice),
      withoutParts: options.withoutParts,
      writersOnly: options.writersOnly,
      orderByKey: options.orderByKey,
    };
    this.#level = wire.level(options.level ?? "default");
    this.#prober = new Prober(router, this.#level);
    this.#fields = wire.fields(options.fields);
    this.#restarts = call === "watch";
    this.#signal = options.signal;
    this.#onError = options.onError;
    const { from = "now" } = options;
    this.#from = typeof from === "object" && from !== null && "cursor" in from ? resumeAt(from) : startOf(from);
  }

  /** Returns the next page. A call that fails or is cancelled does not move the stream, so no change is lost. */
  next(options: { signal?: AbortSignal } = {}): Promise<ChangePage> {
    return asPartOf(this.#origin, () => {
      checkOptions("next", options);
      return withScope(this.#router.calls, this.#signal, (stream) =>
        withScope(stream, options.signal, async (scope) => {
          await this.#turn.acquire(scope);
          try {
            return await this.#nextPage(scope);
          } finally {
            this.#turn.release();
          }
        }),
      );
    });
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<ChangePage, never, undefined> {
    for (;;) {
      const page = await this.next().catch((error: unknown) => {
        if (!isTemporary(error)) throw error;
        this.#onError?.(error);
      });
      if (page) yield page;
    }
  }

  async #nextPage(scope: Scope): Promise<ChangePage> {
    for (;;) {
      if (this.#hasFailed) await scope.sleep(PAUSE_MS);
      this.#hasFailed = false;
      try {
        const page = await this.#fetch(scope);
        if (!this.#prober.accepts(page)) continue;
        // A copy must not mix values that were limited to different fields.
        const projection = JSON.stringify(page.receipt.projection ?? null);
        this.#projection ??= projection;
        if (!this.#restarts || (page.lost.length === 0 && projection === this.#projection)) {
          this.#from = { case: "cursor", value: page.cursor };
          this.#waitMs = page.more ? 0 : WAIT_MS;
          this.#hasRestarted = false;
          this.#retriesUntil = undefined;
          this.#hasDelivered = true;
          this.#prober.delivered(page);
          return page;
        }
      } catch (error) {
        if (!scope.ended && !this.#prober.accepts()) continue;
        this.#hasFailed = !scope.ended;
        if (!(this.#restarts && error instanceof HansaError)) throw error;
        const now = performance.now();
        if (this.#hasDelivered && LOSS_REASONS.includes(error.reason)) this.#retriesUntil ??= now + RESTORE_WAIT_MS;
        if (now < (this.#retriesUntil ?? 0) && RESTORE_REASONS.includes(error.reason)) {
          const description = `${error.description}; the watch waits up to 15 minutes for a repair or restore`;
          throw amend(error, { kind: "unavailable", description });
        }
        if (error.reason !== "CURSOR_TOO_OLD") throw error;
      }
      this.#from = FROM_ROWS;
      this.#projection = undefined;
      this.#waitMs = 0;
      this.#hasRestarted = true;
    }
  }

  async #fetch(parent: Scope): Promise<ChangePage> {
    const waitMs = this.#prober.isProbing ? 0 : this.#waitMs;
    const { reply, receipt } = await execute(
      this.#router,
      { case: "changes", value: { ...this.#filter, from: this.#from, waitMs } },
      {
        effect: "read",
        options: { level: this.#level, fields: this.#fields },
        deadlineMs: Math.min(waitMs + this.#router.deadlineMs, DEADLINE_MAX_MS),
        node: this.#prober.node,
        parent,
      },
    );
    return {
      changes: reply.changes.map(wire.change),
      cursor: reply.cursor,
      more: reply.more,
      again: reply.again,
      reset: this.#hasRestarted,
      waitsFor: reply.waitsFor,
      lost: reply.lost.map((it) => ({ region: it.region, from: wire.date(it.fromMs), to: new Date(Number(it.toMs)) })),
      receipt,
    };
  }
}

function resumeAt(from: { cursor: string }): pb.ChangesRequest["from"] {
  checkOptions("`from`", from);
  if (typeof from.cursor === "string" && from.cursor !== "") return { case: "cursor", value: from.cursor };
  throw invalid('`from` does not have a cursor: pass the `cursor` of a page, or start from "now" or "rows"', "from");
}

/** @internal */
export function startOf(start: Start): pb.ConsumersRequest["from"] {
  if (start === "now") return { case: undefined };
  return start === "rows" ? FROM_ROWS : { case: "timeMs", value: wire.unixMs(start, "from") };
}
