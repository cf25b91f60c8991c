// The arguments and results of reads and writes.
//
// An option that narrows a call, such as a key, prefix, bound or condition, must have a value if it is present. Only the other
// options have `undefined` in their type, so the compiler finds this mistake with `exactOptionalPropertyTypes`.

/** A key, value or element. A string stands for its UTF-8 encoding. */
export type Bytes = string | Uint8Array;

/** A last argument that can be left out, but cannot be `undefined`. */
export type Omittable<Options> = [] | [options: Options];

/** A signed 64-bit integer. A `number` must be a safe integer. */
export type Integer = bigint | number;

/**
 * The value of an indexed field, as the rows have it. A number or bigint is sent as decimal text. A `number` must be finite,
 * and safe if it is an integer. Pass a decimal with more digits as a string.
 */
export type IndexValue = Bytes | number | bigint;

/** The values of several indexed fields. A single value needs no array. */
export type IndexValues = IndexValue | readonly IndexValue[];

/**
 * A consistency level. Level `bounded` is for reads, and requires `maxStalenessMs`. A keyspace with `quorum = "region"` offers
 * `regional` in place of `strong`.
 */
export type Level = "eventual" | "bounded" | "session" | "regional" | "strong";

/** A field of a map. Fields with the same name but different types are different fields. */
export interface Field<Name = Bytes> {
  type: "register" | "counter" | "set" | "flag";
  name: Name;
}

/** One entry in a read's ranked list of consistency preferences. */
export interface Wish {
  level: Level;
  maxStalenessMs?: number | undefined;
  /** The time after which the node falls back to the next wish. */
  withinMs?: number | undefined;
}

export interface CallOptions {
  /** The time for the whole call, including queueing, connecting and retries. At most 60000. */
  deadlineMs?: number | undefined;
  /** Cancels the call, which then fails with `CANCELLED`. */
  signal?: AbortSignal | undefined;
  /** The caller's W3C trace context. */
  traceparent?: string | undefined;
}

export interface ReadOptions extends CallOptions {
  /** The default is the keyspace's level for a client, and `session` for a session. */
  level?: Level | undefined;
  /** The staleness bound at level `bounded`. */
  maxStalenessMs?: number | undefined;
  /** Levels in order of preference. Use this instead of `level`. */
  wishes?: readonly Wish[] | undefined;
}

export interface ProjectionOptions {
  /**
   * Limits the read to these fields of a map, or to these top-level members of a register that holds a JSON object. For any
   * other value of a register, a get fails with `NOT_JSON_OBJECT`, and a scan or a stream marks the row `withheld`.
   */
  fields?: readonly string[];
}

export interface WriteOptions extends CallOptions {
  /** The default is the keyspace's level for a client, and `session` for a session. */
  level?: Exclude<Level, "bounded"> | undefined;
  /** The number of other regions that must store an eventual, session or regional write before the reply. */
  ackRegions?: number | undefined;
  /** The `unfinished` value of an error. The call repeats that write with its request ID and its level. */
  repeat?: string | undefined;
}

/** Selects a row within a partition key. */
export interface RowOptions {
  /** The sort key. The default is empty. */
  sort?: Bytes | undefined;
  /** Required in a map keyspace. */
  field?: Field | undefined;
}

export interface DeleteOptions extends WriteOptions, RowOptions {
  /** In a multi keyspace, the etag of an earlier read. The call deletes only the siblings that this read returned. */
  context?: Uint8Array;
}

/** If `sort` and `field` are left out, a clear deletes all rows of the partition key. The deadline applies to each request. */
export interface ClearOptions extends Omit<WriteOptions, "repeat"> {
  /** The sort key of the one set or map to delete. May be empty. */
  sort?: Bytes;
  /** The one set field of a map to delete. */
  field?: Field;
}

export interface PutOptions extends WriteOptions, RowOptions {
  /** In a multi keyspace, the etag of an earlier read. The value replaces the siblings that this read returned. */
  context?: Uint8Array | undefined;
  /** The value's time to live, at least 1000. */
  ttlMs?: number | undefined;
  /** Keeps the expiry of the replaced value. `ttlMs` then applies only if the row is absent. */
  keepTtl?: boolean | undefined;
}

export interface TouchOptions extends WriteOptions, RowOptions {
  /** The time for which the value lives at least, from 1000. The default is the keyspace's time to live. */
  ttlMs?: number | undefined;
}

/** The options of a compare-and-set, which include exactly one condition. */
export type CasOptions = WriteOptions &
  RowOptions & { ttlMs?: number | undefined; keepTtl?: boolean | undefined } & (
    | { ifAbsent: true; ifEtag?: never; ifValue?: never }
    | { ifAbsent?: never; ifEtag: Uint8Array; ifValue?: never }
    | { ifAbsent?: never; ifEtag?: never; ifValue: Bytes }
  );

export type AtomicChange = { sort?: Bytes | undefined } & (
  { put: Bytes } | { delete: true } | { increment: Integer } | { add: Bytes } | { remove: Bytes }
);

export type AtomicCondition = { sort?: Bytes | undefined } & ({ absent: true } | { value: Bytes });

export interface AtomicOptions extends WriteOptions {
  /** In a bundle keyspace, conditions on the bundle's registers. */
  conditions?: readonly AtomicCondition[];
  /** In a bundle keyspace, the version that the bundle must have. */
  ifEtag?: Uint8Array;
  /** The time to live of the values, at least 1000. */
  ttlMs?: number | undefined;
  /** Makes each put keep the expiry of the value that it replaces. `ttlMs` then applies only if the row is absent. */
  keepTtl?: boolean | undefined;
}

export interface BatchKey extends RowOptions {
  key: Bytes;
  /** The set element to look up. */
  element?: Bytes | undefined;
}

/** The deadline applies to each page. */
export interface PageOptions extends ReadOptions {
  /** From 1 to 1000. The default is 100. */
  pageSize?: number | undefined;
  /** The `nextPageToken` or `nextPageTokenText` of an earlier page with the same arguments. `null` means the first page. */
  pageToken?: Uint8Array | string | null | undefined;
}

/** Bounds compare bytes. They apply to the sort key in `query` and `scan`, the element in `members`, and the name in `fields`. */
export interface RangeOptions extends PageOptions {
  /** The inclusive lower bound. */
  gte?: Bytes;
  /** The exclusive lower bound. */
  gt?: Bytes;
  /** The inclusive upper bound. */
  lte?: Bytes;
  /** The exclusive upper bound. */
  lt?: Bytes;
  /** Starts at the upper bound. */
  descending?: boolean | undefined;
  /** The largest number of items in all pages together. At least 1. */
  limit?: number | undefined;
}

export interface FieldsOptions extends RangeOptions, ProjectionOptions {
  /** The sort key of the map. The default is empty. */
  sort?: Bytes | undefined;
  /** Omits the contents, etags and expiration times of the rows. */
  keysOnly?: boolean | undefined;
}

export interface PartitionKeysOptions extends PageOptions {
  /** Limits the listing to partition keys with this prefix. */
  keyPrefix?: Bytes;
  /** The largest number of keys in all pages together. At least 1. */
  limit?: number | undefined;
}

/** The row after which a scan or an index query starts. The row does not have to exist. */
export interface StartAfter {
  key: Bytes;
  /** The default is empty. */
  sort?: Bytes | undefined;
  /** For an index query, the row's values of all `order` fields. A listing of a whole index with `match` fields has none. */
  order?: IndexValues | undefined;
}

export interface StartOptions {
  /** Starts after this row, in the order of the result. `pageToken` takes precedence, and `null` means no row. */
  startAfter?: StartAfter | null | undefined;
}

/** Bounds and `prefix` apply to the first `order` field that has no value in `order`, and compare by that field's type. */
export interface IndexQueryOptions extends PageOptions, ProjectionOptions, StartOptions {
  /** Values for the leading `order` fields. */
  order?: IndexValues;
  /** Does not apply to numbers. */
  prefix?: Bytes;
  /**
   * Returns only the duplicates of a unique index: of the rows with equal `match` fields, all except one. It does not allow
   * `limit`, `keysOnly` or a count.
   */
  duplicates?: boolean;
  /** The inclusive lower bound. */
  gte?: IndexValue;
  /** The exclusive lower bound. */
  gt?: IndexValue;
  /** The inclusive upper bound. */
  lte?: IndexValue;
  /** The exclusive upper bound. */
  lt?: IndexValue;
  /** Starts at the upper bound. */
  descending?: boolean | undefined;
  /** The largest number of rows in all pages together. At least 1. */
  limit?: number | undefined;
  /** Omits the contents, etags and expiration times of the rows. */
  keysOnly?: boolean | undefined;
}

export interface QueryOptions extends RangeOptions, ProjectionOptions, StartOptions {
  /** Omits the contents, etags and expiration times of the rows. */
  keysOnly?: boolean | undefined;
  /** Limits the query to sort keys with this prefix. */
  sortPrefix?: Bytes;
}

/** Bounds and `descending` require `key`. */
export interface ScanOptions extends RangeOptions, ProjectionOptions, StartOptions {
  /** Omits the contents, etags and expiration times of the rows. */
  keysOnly?: boolean | undefined;
  /** Limits the scan to one partition key. */
  key?: Bytes;
  /** Limits the scan to sort keys with this prefix. Requires `key`. */
  sortPrefix?: Bytes;
  /** Limits the scan to partition keys with this prefix. Cannot be combined with `key`. */
  keyPrefix?: Bytes;
  /** Limits the scan to one of several slices of the shards, which are numbered from 0. Cannot be combined with `key`. */
  slice?: { index: number; of: number };
}

/** The guarantees of a reply and the cost of producing it. */
export interface Receipt {
  /** The level reached. */
  level: Level | "stable" | "default";
  /** An upper bound on the staleness of a read. Undefined if the node has not heard from every region yet. */
  stalenessMs: number | undefined;
  /** The node that received the request. */
  servedBy: string;
  /** The region of that node. */
  servedIn: string;
  /** The nodes that took part. */
  replicas: string[];
  /** The regions of the nodes that took part. */
  regions: string[];
  /** The regions that had stored a write durably when the reply was sent. */
  durableRegions: string[];
  /** The number of sequential round trips between regions. */
  wanRoundTrips: number;
  /** The protocol path that decided a strong or regional operation. */
  path: "proven" | "helped" | "delegated" | "prepared" | "combined" | "repeated" | undefined;
  /** Whether the request folded earlier eventual writes into the strong value. */
  absorbed: boolean;
  /** Whether a concurrent write was merged or overwritten. */
  merged: boolean;
  /** The node that executed the request, if the receiving node forwarded it. */
  forwardedTo: string | undefined;
  /** The index of the wish that was met. */
  wish: number | undefined;
  /** The reason why each earlier wish was not met. */
  missedWishes: string[];
  /** The node's topology epoch. */
  epoch: bigint;
  attempts: number;
  elapsedMs: number;
  /** The request ID of a write. */
  requestId: string | undefined;
  /**
   * The fields to which `fields` or the caller's grants limited the reply. Undefined if the values are whole. Do not write a
   * limited value back to its register, because a put replaces the whole value.
   */
  projection?: string[];
}

/** The contents of a row. The keyspace's type decides which of `value`, `total` and `siblings` is used. */
export interface Content {
  /** The value of a register, or the only sibling of a row in a multi keyspace. */
  value: Buffer | undefined;
  /** The value of a counter or quota, or the estimate of a distinct count. */
  total: bigint | undefined;
  /** The concurrent values of a row in a multi keyspace. */
  siblings: Buffer[];
  /** The row's version. Empty if the row was never written. */
  etag: Buffer;
  expiresAt: Date | undefined;
}

export interface Found extends Content {
  /** Whether the row exists. For a flag, whether it is on. */
  found: boolean;
  /** For a strong read of a register, the fencing number of the strong write that stored the value. */
  fence: bigint | undefined;
}

/** The expiry of a row, as a transaction's function sees it. */
export interface Expiry {
  /** `ttl` and `default` (the keyspace's time to live) describe a buffered write, whose time starts at the commit. */
  kind: "absent" | "never" | "at" | "ttl" | "default";
  /** For the kind `at`, the time at which the value expires. */
  at?: Date;
  /** For the kind `ttl`, the time to live. */
  ttlMs?: number;
}

/** An item that made a transaction fail. */
export interface FailedItem {
  /** The item's position in the transaction, starting at 0. */
  index: number;
  /** `CONDITION_FAILED`, `CONTENDED`, `NOT_UNIQUE`, `WRONG_TYPE` or `OVERFLOW`. */
  reason: string;
  /** The row as the transaction found it. Undefined if the node did not return it, which does not mean that it is absent. */
  current: Found | undefined;
}

export interface Got extends Found {
  receipt: Receipt;
}

/** The result of a conditional read. */
export type Checked = { unchanged: true; receipt: Receipt } | ({ unchanged: false } & Got);

export interface Contained {
  member: boolean;
  receipt: Receipt;
}

export interface Batch {
  /** One row for each requested key, in the same order. */
  rows: Found[];
  receipt: Receipt;
}

export interface Overlap {
  /** The number of elements in both sets, rounded down to a multiple of ten. */
  common: bigint;
  receipt: Receipt;
}

export interface Written {
  /** The row's version after the write. Under a unique index, a retry can return neither it nor `fence`. */
  etag: Buffer;
  /** The value of a counter or quota after the write, or the estimate of a distinct count. */
  total: bigint | undefined;
  /** For a strong write to a register or bundle, a number that is greater than that of every earlier such write. */
  fence: bigint | undefined;
  receipt: Receipt;
}

export interface Touched {
  /** False if the row is absent, deleted or expired. Nothing was written then. */
  found: boolean;
  /** The time at which the value now expires. Undefined if it never expires, or was not found. */
  expiresAt: Date | undefined;
  receipt: Receipt;
}

export interface Cleared {
  /** The number of deleted rows. Each element and each field is a row, and a bundle is one row. */
  deleted: number;
  /** The receipt of the last request. */
  receipt: Receipt;
}

/** A row with its key. */
export interface Row extends Content {
  key: Buffer;
  sort: Buffer;
  /** The element, if the row belongs to a set. */
  element: Buffer | undefined;
  /** The field, if the row belongs to a map. */
  field: Field<Buffer> | undefined;
  /** Whether the value is left out, because the read is limited to some fields and the value is not a JSON object. */
  withheld?: boolean;
}

export interface Page<Item> {
  /** May be empty even if more pages follow. */
  items: Item[];
  /** Undefined on the last page. */
  nextPageToken: Buffer | undefined;
  /** The same token as URL-safe text, for a link. */
  nextPageTokenText?: string;
  receipt: Receipt;
}

/** One version of a row in a change stream. */
export interface Change extends Row {
  /** `end` is an expiration, and `row` is an existing row from the initial scan. */
  kind: "put" | "delete" | "end" | "row";
  /** All registers of a bundle, ordered by sort key. */
  registers: { sort: Buffer; value: Buffer }[];
  /** Whether this was the row's current version when the stream read it. A copy applies only current changes. */
  current: boolean;
  writtenAt: Date;
  /** The region in which the write was made. */
  region: string;
  /** The ID of the transaction that made this write, if any. */
  transactionId?: string;
}
