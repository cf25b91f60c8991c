// The items of a batch write, and its result.

import { create } from "@bufbuild/protobuf";

import { attribute } from "./calls.js";
import { amend, HansaError, invalid } from "./errors.js";
import type { Executed } from "./execute.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import { serializable } from "./json.js";
import { exactOptions } from "./options.js";
import type { Bytes, Integer, Receipt, RowOptions, WriteOptions, Written } from "./types.js";
import * as wire from "./wire.js";

/** The largest number of items in one `batchWrite`. */
export const BATCH_ITEMS_MAX = 1000;

const CHANGES = "put, delete, increment, add, remove and turn";

/**
 * One write of a `batchWrite`. It has exactly one change, with the effect and the limits of the method of the same name. A put or
 * a delete can have one condition. A condition or a change that is present but `undefined` is an error.
 */
export interface BatchItem extends RowOptions {
  key: Bytes;
  put?: Bytes;
  delete?: true;
  increment?: Integer;
  add?: Bytes;
  remove?: Bytes;
  turn?: boolean;
  ifAbsent?: true;
  ifEtag?: Uint8Array;
  ifValue?: Bytes;
  /** The time to live of the value that `put` writes, at least 1000. */
  ttlMs?: number | undefined;
  /** Makes `put` keep the expiry of the value that it replaces. `ttlMs` then applies only if the row is absent. */
  keepTtl?: boolean | undefined;
  /** In a multi keyspace, the etag of the read whose siblings `put` or `delete` replaces. */
  context?: Uint8Array;
}

export interface BatchWriteOptions extends WriteOptions {
  /** With `false`, the call returns its results even if items have failed, and you must check `failures`. */
  throwOnFailure?: boolean | undefined;
}

/** The result of an applied item of a batch. */
export type ItemWritten = Omit<Written, "receipt">;

/** The outcomes of a batch. Only with `throwOnFailure: false` can it have failed items. */
export interface BatchWritten {
  /** One result or error for each item, in order. */
  results: (ItemWritten | HansaError)[];
  /**
   * The errors in `results`, with the positions of their items. After `applied: "no"`, the item can be sent again in a new batch.
   * After `applied: "maybe"`, repeat it as a single write with `repeat: error.unfinished`.
   */
  failures: { index: number; error: HansaError }[];
  /** The combined receipt of the applied items: their weakest level, and the regions that have stored all of them. */
  receipt: Receipt;
}

/**
 * The error of a batch in which items have failed. It has the `reason` and `kind` of the first failed item, and `applied` is `no`
 * only if no item can have been applied. To retry, send only the items in `failures`.
 */
export class BatchWriteError extends HansaError implements BatchWritten {
  override readonly name = "BatchWriteError";
  /** Private, so that logging the error does not print a thousand results. */
  readonly #written: BatchWritten;

  /** @internal */
  constructor({ index, error }: BatchWritten["failures"][number], written: BatchWritten) {
    const { results, failures } = written;
    const unknown = failures.filter((it) => it.error.applied === "maybe").length;
    const applied = results.length - failures.length;
    const counts = [
      `${failures.length} of ${results.length} items failed`,
      ...(unknown > 0 ? [` (${unknown} with an unknown outcome)`] : []),
      `, and ${applied} succeeded`,
    ];
    super({
      ...error,
      applied: applied + unknown > 0 ? "maybe" : "no",
      description: `${counts.join("")}: see \`failures\` of this error; the first is item ${index}: ${error.description}`,
      // The ID of one item must not be used to repeat the batch.
      unfinished: undefined,
    });
    this.#written = written;
  }

  get results(): BatchWritten["results"] {
    return this.#written.results;
  }

  get failures(): BatchWritten["failures"] {
    return this.#written.failures;
  }

  get receipt(): Receipt {
    return this.#written.receipt;
  }
}

/** @internal */
export function encodeItems(items: readonly BatchItem[]): pb.BatchWriteItem[] {
  const { length } = wire.list(items, "items");
  if (length < 1 || length > BATCH_ITEMS_MAX) {
    const message = `the batch has ${length} items, but must have 1 to ${BATCH_ITEMS_MAX}; split larger batches`;
    throw invalid(message, "items");
  }
  return Array.from(items, (it, index) => {
    try {
      return encodeItem(exactOptions("a batch item", [it]));
    } catch (error) {
      if (!(error instanceof HansaError)) throw error;
      const field = `items[${index}]`;
      throw amend(error, { field, description: `${field}: ${error.description}` });
    }
  });
}

/** The IDs of recent items with an unknown outcome. The first item shares its ID with its batch, so it maps to the batch's length. */
const unfinishedItems = new Map<string, number>();

const UNFINISHED_ITEMS_MAX = 10 * BATCH_ITEMS_MAX;

/** @internal */
export function checkRepeat(repeat: string | undefined, length: number): void {
  if (repeat && length > 1 && (unfinishedItems.get(repeat) ?? length) !== length) {
    throw invalid("`repeat` is the ID of one item, so other items could apply twice: send it alone", "repeat");
  }
}

function rememberUnfinished(id: string, length: number): void {
  unfinishedItems.set(id, Math.max(length, unfinishedItems.get(id) ?? 0));
  const [oldest] = unfinishedItems.keys();
  if (oldest && unfinishedItems.size > UNFINISHED_ITEMS_MAX) unfinishedItems.delete(oldest);
}

function encodeItem(it: Partial<BatchItem>): pb.BatchWriteItem {
  if ("turn" in it && typeof it.turn !== "boolean") throw invalid("`turn` must be true or false");
  const change = wire.atMostOne<pb.BatchWriteItem["change"]>(CHANGES, [
    "put" in it && { case: "put", value: wire.bytes(it.put, "put") },
    wire.isSet(it, "delete") && { case: "delete", value: true },
    "increment" in it && { case: "increment", value: wire.int64(it.increment as Integer, "increment") },
    "add" in it && { case: "add", value: wire.bytes(it.add, "add") },
    "remove" in it && { case: "remove", value: wire.bytes(it.remove, "remove") },
    it.turn !== undefined && { case: "turn", value: it.turn },
  ]);
  if (!change) throw invalid(`the item does not have a change: specify one of ${CHANGES}`);
  if (it.delete && "context" in it && it.context === undefined) {
    throw invalid("`context` is undefined: pass the etag of a read, or omit `context` to delete all siblings");
  }
  return create(pb.BatchWriteItemSchema, {
    key: wire.bytes(it.key, "key"),
    sort: wire.optionalBytes(it.sort, "sort"),
    field: wire.field(it.field),
    change,
    expect: wire.atMostOne<pb.BatchWriteItem["expect"]>("ifAbsent, ifEtag and ifValue", [
      wire.isSet(it, "ifAbsent") && { case: "expectAbsent", value: true },
      "ifEtag" in it && { case: "expectEtag", value: wire.bytes(it.ifEtag, "ifEtag") },
      "ifValue" in it && { case: "expectValue", value: wire.bytes(it.ifValue, "ifValue") },
    ]),
    ttlMs: wire.ttl(it.ttlMs),
    keepTtl: wire.flag(it.keepTtl, "keepTtl"),
    context: wire.optionalBytes(it.context, "context"),
  });
}

/** @internal */
export function written(keyspace: string, { reply, receipt, itemErrors }: Executed<pb.BatchWriteReply>): BatchWritten {
  const results = reply.results.map(({ etag, total, fence }, index) => {
    const error = itemErrors[index];
    if (error?.unfinished) rememberUnfinished(error.unfinished, index === 0 ? itemErrors.length : 1);
    if (error) return attribute(error, { call: "batchWrite", keyspace }) as HansaError;
    return serializable({ etag: wire.buffer(etag), total, fence: fence || undefined });
  });
  const failures = results.flatMap((error, index) => (error instanceof HansaError ? [{ index, error }] : []));
  return { results, failures, receipt };
}
