// The builder of a transaction, and its result.

import { create } from "@bufbuild/protobuf";

import { asPartOf, asSyncPartOf } from "./calls.js";
import { amend, invalid } from "./errors.js";
import { execute } from "./execute.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import { exactOptions } from "./options.js";
import { parseUnfinished } from "./request-ids.js";
import { needsQuorum } from "./retry.js";
import type { Router } from "./router.js";
import type { SessionState } from "./session-state.js";
import type { Bytes, CallOptions, Found, Integer, Receipt, RowOptions } from "./types.js";
import * as wire from "./wire.js";

/** The largest number of rows in a transaction. */
export const ITEMS_MAX = 100;
const ORIGIN = { call: "transact" };

export interface ValueOptions extends RowOptions {
  /** The time to live of the value that `put` or `add` writes, at least 1000. */
  ttlMs?: number | undefined;
  /**
   * Keeps the expiry of the replaced value. `ttlMs` then applies only if the row is absent. An `add` without `ttlMs` always keeps
   * the expiry.
   */
  keepTtl?: boolean | undefined;
}

/**
 * One register, or register field of a map, in a transaction. It can have one condition, one change and `read`. A condition
 * or a change that is present but `undefined` is an error.
 */
export interface Item extends ValueOptions {
  keyspace: string;
  key: Bytes;
  ifFound?: true;
  ifAbsent?: true;
  ifEtag?: Uint8Array;
  ifValue?: Bytes;
  /** Requires a decimal integer that is not below this number. An absent value counts as 0. */
  ifAtLeast?: Integer;
  put?: Bytes;
  delete?: true;
  /** Adds an amount, which may be negative, to a decimal integer. An absent value counts as 0. */
  add?: Integer;
  /** Requests the row as it was before the transaction. `Committed.row` returns it. */
  read?: boolean | undefined;
}

export type TransactionLevel = "regional" | "strong";

export interface TransactionOptions extends CallOptions {
  /** The default is `strong`. Regional keyspaces require `regional`, which also applies to the reads of a function. */
  level?: TransactionLevel | undefined;
}

export interface CommitOptions extends TransactionOptions {
  /** The `unfinished` value of an error. The call repeats that transaction with its request ID and its level. */
  repeat?: string | undefined;
}

/** The result of a transaction. Its items are numbered from 0, in the order in which they were added. */
export interface Committed {
  /** Whether an earlier attempt committed the transaction. If so, `row` and `written` fail with `REPLAYED`. */
  replayed: boolean;
  /** The ID that change streams report for the writes. Undefined if the transaction has no changes. */
  transactionId: string | undefined;
  receipt: Receipt;
  /** Returns the row of an item with `read`, as it was before the transaction. */
  row(index: number): Found;
  /** Returns `found`, `etag` and `fence` of the version that an item wrote. For `add`, it also has the value. */
  written(index: number): Found;
}

/** Collects up to 100 items, each for a different row. Nothing is sent until you call `commit`. */
export class Transact {
  readonly #router: Router;
  readonly #session: SessionState | undefined;
  readonly #items: pb.TransactItem[] = [];

  /** @internal */
  constructor(router: Router, session: SessionState | undefined) {
    this.#router = router;
    this.#session = session;
  }

  /** Adds an item. */
  item(...item: [item: Item]): this {
    return this.#push(() => [exactOptions("an item", item) as Item]);
  }

  /** Adds several items. */
  items(items: readonly Item[]): this {
    return this.#push(() => Array.from(wire.list(items, "items"), (it) => exactOptions("an item", [it]) as Item));
  }

  /** Adds an item that writes a value without a condition. */
  put(keyspace: string, key: Bytes, value: Bytes, ...options: [options?: ValueOptions]): this {
    return this.#push(() => [{ ...exactOptions("a write in a transaction", options), keyspace, key, put: value }]);
  }

  /** Adds an item that deletes a value without a condition. */
  delete(keyspace: string, key: Bytes, ...options: [options?: RowOptions]): this {
    return this.#push(() => [{ ...exactOptions("a row in a transaction", options), keyspace, key, delete: true }]);
  }

  /** Adds an item that adds to a decimal integer without a condition. Without `ttlMs`, the row keeps its expiry. */
  add(keyspace: string, key: Bytes, by: Integer, ...options: [options?: ValueOptions]): this {
    return this.#push(() => [{ ...exactOptions("a write in a transaction", options), keyspace, key, add: by }]);
  }

  /** Adds an item that only reads a row. */
  read(keyspace: string, key: Bytes, ...options: [options?: RowOptions]): this {
    return this.#push(() => [{ ...exactOptions("a row in a transaction", options), keyspace, key, read: true }]);
  }

  /**
   * Applies all items or none. If a condition does not hold, fails with `CONDITION_FAILED`, and the error has `failedItems`.
   * Each call is a new transaction. After an error with `applied: "maybe"`, pass `repeat: error.unfinished`.
   */
  commit(...options: [options?: CommitOptions]): Promise<Committed> {
    return asPartOf(ORIGIN, () =>
      send(this.#router, this.#session, [...this.#items], exactOptions("`commit`", options)),
    );
  }

  /** @internal Without this method, awaiting the builder would succeed and write nothing. */
  then(): never {
    throw amend(invalid("the builder cannot be awaited, and nothing was sent: call `commit()`"), ORIGIN);
  }

  #push(items: () => Item[]): this {
    for (const item of asSyncPartOf(ORIGIN, () => items().map(encodeItem))) this.#items.push(item);
    return this;
  }
}

/** @internal */
export function encodeItem(it: Item): pb.TransactItem {
  if (typeof it.keyspace !== "string") throw invalid("`keyspace` must be the name of a keyspace", "keyspace");
  return create(pb.TransactItemSchema, {
    keyspace: it.keyspace,
    key: wire.bytes(it.key, "key"),
    sort: wire.optionalBytes(it.sort, "sort"),
    field: wire.field(it.field),
    expect: wire.atMostOne<pb.TransactItem["expect"]>("ifFound, ifAbsent, ifEtag, ifValue and ifAtLeast", [
      wire.isSet(it, "ifFound") && { case: "found", value: true },
      wire.isSet(it, "ifAbsent") && { case: "found", value: false },
      "ifEtag" in it && { case: "etag", value: wire.bytes(it.ifEtag, "ifEtag") },
      "ifValue" in it && { case: "value", value: wire.bytes(it.ifValue, "ifValue") },
      "ifAtLeast" in it && { case: "atLeast", value: wire.int64(it.ifAtLeast as Integer, "ifAtLeast") },
    ]),
    change: wire.atMostOne<pb.TransactItem["change"]>("put, delete and add", [
      "put" in it && { case: "put", value: wire.bytes(it.put, "put") },
      wire.isSet(it, "delete") && { case: "delete", value: true },
      "add" in it && { case: "add", value: wire.int64(it.add as Integer, "add") },
    ]),
    ttlMs: wire.ttl(it.ttlMs),
    keepTtl: wire.flag(it.keepTtl, "keepTtl"),
    read: wire.flag(it.read, "read"),
  });
}

/** @internal */
export function checkLevel(level: TransactionLevel = "strong"): TransactionLevel {
  if (needsQuorum(level)) return level;
  throw invalid(`a transaction cannot run at level \`${level}\`: use strong or regional`, "level");
}

/** @internal */
export async function send(
  router: Router,
  session: SessionState | undefined,
  items: pb.TransactItem[],
  { repeat, ...call }: CommitOptions & { node?: string },
  run?: pb.FunctionRun,
): Promise<Committed> {
  if (items.length < 1 || items.length > ITEMS_MAX) {
    throw invalid(`the transaction has ${items.length} items: it must have 1 to ${ITEMS_MAX}`, "items");
  }
  const [reads, changes] = [items.map((it) => it.read), items.map((it) => it.change.case !== undefined)];
  const isWrite = changes.includes(true);
  const repeats = repeat === undefined ? undefined : parseUnfinished(repeat);
  const level = checkLevel(call.level ?? (repeats?.level === "regional" ? "regional" : "strong"));
  if (repeats && (!isWrite || repeats.level !== level)) {
    throw invalid("`repeat` belongs to another call: repeat a transaction with the same items and level", "repeat");
  }
  const effect = isWrite ? "write" : "read";
  const plan = { ...call, effect, level, options: { level: wire.level(level) }, session, repeats } as const;
  const { reply, receipt } = await execute(router, { case: "transact", value: { items, function: run } }, plan);
  const { replayed } = reply;

  const selector = (rows: pb.BatchRow[], wanted: boolean[], needed: string): ((index: number) => Found) => {
    if (!replayed && wanted.includes(true) && rows.length !== items.length) throw wire.badReply(isWrite);
    return (index) => {
      const row = rows[index];
      if (row && wanted[index] && !replayed) return wire.found(row);
      const why = replayed
        ? "a replayed result has no values: read the rows, and do not send the transaction again"
        : `the result has no item ${index} with ${needed}: correct the index, and keep using this result`;
      // `applied: "no"` would tell the caller that it is safe to send the transaction again.
      throw amend(invalid(why), {
        applied: isWrite ? "maybe" : "no",
        // A general handler passes this as `repeat`, where undefined would start a second transaction.
        unfinished: receipt.requestId && `${receipt.requestId}/${level}/${receipt.servedBy}`,
        ...(replayed && { kind: "indeterminate", reason: "REPLAYED" }),
      });
    };
  };
  return {
    replayed,
    transactionId: reply.transactionId || undefined,
    receipt,
    row: selector(reply.rows, reads, "`read`"),
    written: selector(reply.written, changes, "a change"),
  };
}
