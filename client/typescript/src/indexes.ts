// Secondary indexes: the arguments and results of their calls, and the conversions from and to messages.

import { isUint8Array } from "node:util/types";

import { invalid } from "./errors.js";
import type * as pb from "./generated/hansa/v1/kv_pb.js";
import { isBufferJson } from "./json.js";
import { exactOptions } from "./options.js";
import type { Bytes, IndexQueryOptions, IndexValue, IndexValues, RangeOptions, StartAfter } from "./types.js";
import * as wire from "./wire.js";

/** The most keys of omitted rows in the result of one node, for each cause. */
const SAMPLES_MAX = 10;

/** One field of an index. A row is indexed only if it has all fields, with the right types. */
export interface IndexField {
  /** A JSON pointer into the value, such as `/status`, or one of the words `value`, `key` and `sort`. */
  source: string;
  type: "string" | "bytes" | "base64" | "number";
}

/** The definition of an index, which needs at least one field. Its fields cannot be changed after the index is created. */
export interface IndexSpec {
  /** Up to 4 fields that a query compares for equality. */
  match?: readonly IndexField[] | undefined;
  /** Up to 4 fields by which the results are sorted. */
  order?: readonly IndexField[] | undefined;
  /** Limits the index to partition keys with this prefix. */
  keyPrefix?: Bytes;
  /** In a map keyspace, the name of the indexed register field. */
  mapField?: string | undefined;
  /**
   * Makes a write fail with `NOT_UNIQUE` if another row has the same `match` fields. It needs a `strong_only` register
   * keyspace. Uniqueness is guaranteed once the index is ready.
   *
   * A write that the index cannot check fails with `INVALID`: its value is not valid JSON, or a field of the index has another
   * type or exceeds its size limit. A field may be absent or `null`.
   */
  unique?: boolean;
  /** Rejects a value that is not valid JSON. It needs `unique`, which always does this. */
  requireJson?: boolean | undefined;
  /** Rejects a field that has another type or exceeds its size limit. It needs `unique`, which always does this. */
  requireTypes?: boolean | undefined;
  /** With encryption at rest, confirms that `order` fields from values, and hashes of unique values, are stored unencrypted. */
  orderUnencrypted?: boolean | undefined;
}

/** An index and its progress. */
export interface IndexInfo {
  keyspace: string;
  name: string;
  spec: {
    match: IndexField[];
    order: IndexField[];
    /** Absent if the index covers all partition keys. */
    keyPrefix?: Buffer;
    mapField: string | undefined;
    unique: boolean;
    requireJson: boolean;
    /** `listIndexes` always sets this field. */
    requireTypes?: boolean;
    orderUnencrypted: boolean;
  };
  /**
   * Whether the index is complete on every node that holds the keyspace and has answered. A unique index must also have passed
   * its check for duplicates.
   */
  ready: boolean;
  /** Whether a unique index is still checking the existing rows for duplicates. */
  checking: boolean;
  /** The nodes for which the check waits, because they do not respond or their earlier writes have not arrived. */
  waitingFor: string[];
  /** The rows that the running check has passed. */
  checkedRows: number;
  /** The number of duplicates that the last check found. Change or delete them, and create the index again. */
  duplicates: number;
  nodes: IndexNode[];
}

/** The progress of an index on one node. */
export interface IndexNode {
  node: string;
  region: string;
  /** The number of the keyspace's shards on the node. */
  shards: number;
  /** The number of shards whose existing rows are all indexed. */
  completeShards: number;
  /** The existing rows that the node has read for this index since it started. */
  backfilledRows: number;
  /** The reason why the node has not answered, such as `UNREACHABLE`. The counts are then 0. */
  error: string | undefined;
}

/** The result of comparing one node's index entries with its rows. */
export interface IndexVerification {
  node: string;
  region: string;
  /** The checked rows that belong in the index. */
  rows: number;
  /** The rows that lack their entry. Queries on this node omit them. */
  missing: number;
  /** The checked entries. */
  entries: number;
  /** The entries that belong to no row. Queries skip them. */
  stale: number;
  /** The rows that have the unique value of another row. One node searches all rows, so add up the nodes. */
  duplicates: number;
  /** The rows that the index omits because they are not valid JSON. Add up the nodes. */
  invalidJson: number;
  /** Up to 10 of those rows that the user may read. */
  invalidJsonRows: { key: Buffer; sort: Buffer }[];
  /**
   * The rows that the index omits because a field has a wrong type or exceeds its size limit. Add up the nodes. `verifyIndex`
   * always sets this field and `wrongTypeRows`.
   */
  wrongType?: number;
  /** Up to 10 of those rows that the user may read. */
  wrongTypeRows?: { key: Buffer; sort: Buffer }[];
  /** The reason why the node was not checked completely, such as `UNREACHABLE` or `INDEX_BUILDING`. */
  error: string | undefined;
}

/** @internal */
export function text(value: unknown, name: string): string {
  if (typeof value === "string") return value;
  throw invalid(`\`${name}\` must be a string`, name);
}

/** Encodes a number as decimal text, with the digits that `JSON.stringify` writes. */
function value(it: IndexValue, name: string): Uint8Array {
  if (typeof it === "string" || isUint8Array(it) || isBufferJson(it)) return wire.bytes(it, name);
  if (typeof it !== "bigint" && !Number.isFinite(it)) {
    throw invalid(`a value in \`${name}\` must be a string, a Uint8Array, a finite number or a bigint`, name);
  }
  if (Number.isInteger(it) && !Number.isSafeInteger(it)) {
    throw invalid(`a number in \`${name}\` is too large to be exact: pass a bigint or a decimal string`, name);
  }
  return Buffer.from(String(it));
}

/** @internal Encodes an array of values. Anything else, including a string, is one value. */
export function values(given: IndexValues, name: string): Uint8Array[] {
  return Array.from(Array.isArray(given) ? given : [given], (it: IndexValue) => value(it, name));
}

/** @internal */
export function optionalValues(given: IndexValues | undefined, name: string): Uint8Array[] {
  return given === undefined ? [] : values(given, name);
}

/** @internal Returns the options with their bounds as bytes. */
export function withEncodedBounds(options: IndexQueryOptions): RangeOptions {
  const bounds = (["gte", "gt", "lte", "lt"] as const).map((name) => {
    const bound = options[name];
    return [name, { value: bound === undefined ? undefined : value(bound, name) }];
  });
  // A copy would lose inherited options.
  return Object.create(options, Object.fromEntries(bounds)) as RangeOptions;
}

/** @internal */
export function startAfter(given: StartAfter | null | undefined) {
  if (given === undefined || given === null) return undefined;
  const { key, sort, order } = exactOptions("`startAfter`", [given]);
  const start = {
    key: wire.bytes(key, "startAfter.key"),
    sort: wire.optionalBytes(sort, "startAfter.sort"),
    order: optionalValues(order, "startAfter.order"),
  };
  if (start.key.length > 0) return start;
  throw invalid("`startAfter.key` is empty: pass the partition key of a row", "startAfter.key");
}

/** @internal */
export function spec(given: IndexSpec) {
  const checked = exactOptions("the index's spec", [given]);
  const { match = [], order = [], keyPrefix, mapField, unique, requireJson, requireTypes, orderUnencrypted } = checked;
  const fields = (list: readonly IndexField[], name: string) =>
    Array.from(wire.list(list, name), (it) => {
      const { source, type } = exactOptions("an index field", [it]);
      return { source: text(source, "source"), type: text(type, "type") };
    });
  return {
    match: fields(match, "match"),
    order: fields(order, "order"),
    keyPrefix: wire.optionalBytes(keyPrefix, "keyPrefix"),
    mapField: mapField === undefined ? undefined : text(mapField, "mapField"),
    unique: wire.flag(unique, "unique"),
    requireJson: wire.flag(requireJson, "requireJson"),
    requireTypes: wire.flag(requireTypes, "requireTypes"),
    orderUnencrypted: wire.flag(orderUnencrypted, "orderUnencrypted"),
  };
}

/** @internal */
export function info(index: pb.IndexInfo): IndexInfo {
  const { keyspace, name, spec, ready, checking, waitingFor, nodes } = index;
  if (!spec) throw wire.badReply(false);
  const field = ({ source, type }: pb.IndexField) => ({ source, type }) as IndexField;
  return {
    keyspace,
    name,
    spec: {
      match: spec.match.map(field),
      order: spec.order.map(field),
      ...wire.keyPrefix(spec),
      mapField: spec.mapField,
      unique: spec.unique,
      requireJson: spec.requireJson,
      requireTypes: spec.requireTypes,
      orderUnencrypted: spec.orderUnencrypted,
    },
    ready,
    checking,
    waitingFor,
    checkedRows: Number(index.checkedRows),
    duplicates: Number(index.duplicates),
    nodes: nodes.map(({ node, region, shards, completeShards, backfilledRows, error }) => ({
      node,
      region,
      shards,
      completeShards,
      backfilledRows: Number(backfilledRows),
      error: error || undefined,
    })),
  };
}

/** @internal Adds one page of a node's verification to its earlier pages. */
export function addPage(total: IndexVerification | undefined, page: pb.IndexVerification): IndexVerification {
  const sum = (name: "rows" | "missing" | "entries" | "stale" | "duplicates" | "invalidJson" | "wrongType") =>
    (total?.[name] ?? 0) + Number(page[name]);
  const samples = (cause: "invalidJson" | "wrongType") => {
    const found = page[`${cause}Keys`].map((key, at) => ({
      key: wire.buffer(key),
      sort: wire.buffer(page[`${cause}Sorts`][at] ?? wire.EMPTY),
    }));
    return [...(total?.[`${cause}Rows`] ?? []), ...found].slice(0, SAMPLES_MAX);
  };
  return {
    node: page.node,
    region: page.region,
    rows: sum("rows"),
    missing: sum("missing"),
    entries: sum("entries"),
    stale: sum("stale"),
    duplicates: sum("duplicates"),
    invalidJson: sum("invalidJson"),
    invalidJsonRows: samples("invalidJson"),
    wrongType: sum("wrongType"),
    wrongTypeRows: samples("wrongType"),
    error: total?.error ?? (page.error || undefined),
  };
}
