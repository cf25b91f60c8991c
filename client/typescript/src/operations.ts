import { isUint8Array } from "node:util/types";

import { create } from "@bufbuild/protobuf";

import * as batch from "./batch.js";
import { asPartOf, asyncCall, syncCall } from "./calls.js";
import { amend, HansaError, invalid } from "./errors.js";
import { execute, type BodyInit, type Plan, type ReplyOf } from "./execute.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import * as indexes from "./indexes.js";
import { isBufferJson, serializable } from "./json.js";
import { checkOptions } from "./options.js";
import { Pages, type Fetch } from "./pages.js";
import { parseUnfinished } from "./request-ids.js";
import type { Effect } from "./retry.js";
import type { Router } from "./router.js";
import type { SessionState } from "./session-state.js";
import { Transact, type TransactionOptions } from "./transact.js";
import { runTransaction, type Transaction } from "./transaction.js";
import type * as t from "./types.js";
import * as wire from "./wire.js";

type ListBody = BodyInit & { case: "scan" | "members" | "queryIndex" };
type ScanFilter = Pick<pb.ScanRequest, "keyspace"> &
  Partial<Pick<pb.ScanRequest, "key" | "sortPrefix" | "keyPrefix" | "wholeSort" | "slice" | "slices">> & {
    startAfter?: ReturnType<typeof indexes.startAfter>;
  };
type WriteBody = BodyInit & { case: "put" | "delete" | "compareAndSet" | "update" | "atomic" };

/** The reads and writes that a client and a session have in common. */
export abstract class Operations {
  readonly #router: Router;
  readonly #session: SessionState | undefined;

  /** @internal */
  protected constructor(router: Router, session?: SessionState) {
    this.#router = router;
    this.#session = session;
  }

  /** Reads one row. An absent row is not an error. */
  @asyncCall
  async get(
    keyspace: string,
    key: t.Bytes,
    options: t.ReadOptions & t.RowOptions & t.ProjectionOptions = {},
  ): Promise<t.Got> {
    const body = { case: "get", value: rowAt(keyspace, key, options) } as const;
    const { reply, receipt } = await execute(this.#router, body, this.#readPlan(options));
    return serializable({ ...wire.found(reply), receipt });
  }

  /** Like `get`, but the reply omits the contents if the row still has this etag. */
  @asyncCall
  async getUnless(
    keyspace: string,
    key: t.Bytes,
    etag: Uint8Array,
    options: t.ReadOptions & t.RowOptions & t.ProjectionOptions = {},
  ): Promise<t.Checked> {
    const known = wire.bytes(etag, "etag");
    const body = { case: "get", value: rowAt(keyspace, key, options) } as const;
    const { reply, receipt } = await execute(this.#router, body, this.#readPlan(options, known));
    // A flag has no contents even when it has changed.
    if (reply.found && !reply.content.case && Buffer.compare(reply.etag, known) === 0) {
      return { unchanged: true, receipt };
    }
    return serializable({ unchanged: false, ...wire.found(reply), receipt });
  }

  /** Checks whether a set contains an element. */
  @asyncCall
  async contains(
    keyspace: string,
    key: t.Bytes,
    element: t.Bytes,
    options: t.ReadOptions & t.RowOptions = {},
  ): Promise<t.Contained> {
    const value = { ...rowAt(keyspace, key, options), element: wire.bytes(element, "element") };
    const { reply, receipt } = await execute(this.#router, { case: "get", value }, this.#readPlan(options));
    return { member: reply.found, receipt };
  }

  /** Reads up to 100 rows of one keyspace. The result is not a snapshot. */
  @asyncCall
  async batchGet(
    keyspace: string,
    keys: readonly (t.Bytes | t.BatchKey)[],
    options: t.ReadOptions & t.ProjectionOptions = {},
  ): Promise<t.Batch> {
    const value = { keyspace, keys: wire.list(keys, "keys").map(batchKey) };
    const { reply, receipt } = await execute(this.#router, { case: "batchGet", value }, this.#readPlan(options));
    return { rows: reply.rows.map(wire.found), receipt };
  }

  /** Counts the elements that two sets share. Fails with `TOO_FEW` if the count is below `atLeast`. */
  @asyncCall
  async overlap(
    keyspace: string,
    key: t.Bytes,
    otherKey: t.Bytes,
    options: t.ReadOptions & { atLeast?: number } = {},
  ): Promise<t.Overlap> {
    const value = {
      keyspace,
      key: wire.bytes(key, "key"),
      otherKey: wire.bytes(otherKey, "otherKey"),
      atLeast: wire.count(options.atLeast, "atLeast"),
    };
    const { reply, receipt } = await execute(this.#router, { case: "overlap", value }, this.#readPlan(options));
    return serializable({ common: reply.common, receipt });
  }

  /** Lists the rows of one partition key, in the order of their sort keys. */
  @syncCall
  query(keyspace: string, key: t.Bytes, options: t.QueryOptions = {}): Pages<t.Row> {
    const sortPrefix = wire.optionalBytes(options.sortPrefix, "sortPrefix");
    const startAfter = indexes.startAfter(options.startAfter);
    return this.#scan("query", { keyspace, key: wire.partitionKey(key), sortPrefix, startAfter }, options);
  }

  /** Lists the rows of a keyspace, a key prefix or a partition key. The rows of one partition key are in order. */
  @syncCall
  scan(keyspace: string, ...args: t.Omittable<t.ScanOptions>): Pages<t.Row> {
    const [options = {}] = args;
    const key = wire.optionalBytes(options.key, "key");
    const sortPrefix = wire.optionalBytes(options.sortPrefix, "sortPrefix");
    const keyPrefix = wire.optionalBytes(options.keyPrefix, "keyPrefix");
    const position = { startAfter: indexes.startAfter(options.startAfter), ...wire.slice(options.slice) };
    return this.#scan("scan", { keyspace, key, sortPrefix, keyPrefix, ...position }, options);
  }

  /**
   * Lists the rows that an index finds, sorted by its `order` fields. Until the existing rows are indexed, a page fails with
   * the temporary error `INDEX_BUILDING`.
   *
   * `match` has one value for each `match` field. With an empty array, the query lists all indexed rows. If the index has
   * `match` fields, that has the order and the cost of a scan.
   */
  @syncCall
  queryIndex(keyspace: string, index: string, match: t.IndexValues, options: t.IndexQueryOptions = {}): Pages<t.Row> {
    const value = {
      keyspace,
      index: indexes.text(index, "index"),
      match: indexes.values(match, "match"),
      order: indexes.optionalValues(options.order, "order"),
      prefix: wire.optionalBytes(options.prefix, "prefix"),
      duplicates: wire.flag(options.duplicates, "duplicates"),
      startAfter: indexes.startAfter(options.startAfter),
    };
    const [body, ranged] = [{ case: "queryIndex", value } as const, indexes.withEncodedBounds(options)];
    const select = options.keysOnly ? pb.RangeSelect.KEYS : pb.RangeSelect.UNSPECIFIED;
    const fetch = this.#fetcher("queryIndex", body, select, ranged, ({ rows }) => rows.map(wire.row));
    return new Pages(firstToken(options), fetch, this.#counter("queryIndex", body, ranged));
  }

  /** Lists the fields of a map. A set field has one row for each element. */
  @syncCall
  fields(keyspace: string, key: t.Bytes, options: t.FieldsOptions = {}): Pages<t.Row> {
    const sortPrefix = wire.optionalBytes(options.sort, "sort");
    return this.#scan("fields", { keyspace, key: wire.partitionKey(key), sortPrefix, wholeSort: true }, options);
  }

  /** Lists the elements of a set in byte order. */
  @syncCall
  members(keyspace: string, key: t.Bytes, options: t.RangeOptions & t.RowOptions = {}): Pages<Buffer> {
    const body = { case: "members", value: rowAt(keyspace, wire.partitionKey(key), options) } as const;
    const fetch = this.#fetcher("members", body, pb.RangeSelect.UNSPECIFIED, options, (it) =>
      it.elements.map(wire.buffer),
    );
    return new Pages(firstToken(options), fetch, this.#counter("members", body, options));
  }

  /** Lists the partition keys that have at least one row, shard by shard. */
  @syncCall
  partitionKeys(keyspace: string, ...args: t.Omittable<t.PartitionKeysOptions>): Pages<Buffer> {
    const [options = {}] = args;
    const body = {
      case: "scan",
      value: { keyspace, keyPrefix: wire.optionalBytes(options.keyPrefix, "keyPrefix") },
    } as const;
    const select = pb.RangeSelect.PARTITION_KEYS;
    const fetch = this.#fetcher("partitionKeys", body, select, options, ({ rows }) =>
      rows.map((it) => wire.buffer(it.key)),
    );
    // A node can count rows, but not partition keys.
    return new Pages(
      firstToken(options),
      fetch,
      this.#fetcher("partitionKeys", body, select, options, ({ rows }) => [rows.length]),
    );
  }

  /** Writes a register, or adds a sibling in a multi keyspace. */
  @asyncCall
  async put(keyspace: string, key: t.Bytes, value: t.Bytes, options: t.PutOptions = {}): Promise<t.Written> {
    const request = {
      ...rowAt(keyspace, key, options),
      value: wire.bytes(value, "value"),
      ttlMs: wire.ttl(options.ttlMs),
      keepTtl: wire.flag(options.keepTtl, "keepTtl"),
      context: wire.optionalBytes(options.context, "context"),
    };
    return this.#write({ case: "put", value: request }, options);
  }

  /**
   * Makes a register live for at least `ttlMs` from now, at any level. The value and the etag do not change. A touch never
   * restores a deleted row, never overrides a concurrent put or delete, and never moves the expiry earlier.
   */
  @asyncCall
  async touch(keyspace: string, key: t.Bytes, options: t.TouchOptions = {}): Promise<t.Touched> {
    const value = { ...rowAt(keyspace, key, options), ttlMs: wire.ttl(options.ttlMs) };
    const { reply, receipt } = await execute(this.#router, { case: "touch", value }, this.#writePlan("write", options));
    return serializable({ found: reply.found, expiresAt: wire.date(reply.expiresAtMs), receipt });
  }

  /** Deletes a register or siblings. For a counter, cancels the increments that the write observes. */
  @asyncCall
  async delete(keyspace: string, key: t.Bytes, options: t.DeleteOptions = {}): Promise<t.Written> {
    const value = { ...rowAt(keyspace, key, options), context: wire.optionalBytes(options.context, "context") };
    return this.#write({ case: "delete", value }, options);
  }

  /**
   * Deletes a whole partition key, set or map. The deletion is not atomic, and concurrent additions survive. After an error
   * with `applied: "maybe"`, some rows may be deleted: call `clear` again.
   */
  @asyncCall
  async clear(keyspace: string, key: t.Bytes, options: t.ClearOptions = {}): Promise<t.Cleared> {
    const [request, plan] = [rowAt(keyspace, wire.partitionKey(key), options), this.#writePlan("clear", options)];
    let deleted = 0;
    let pageToken: Buffer | undefined;
    try {
      for (;;) {
        const body = { case: "clear", value: { ...request, pageToken } } as const;
        const { reply, receipt } = await execute(this.#router, body, plan);
        deleted += Number(reply.deleted);
        pageToken = nextToken(reply);
        if (!pageToken) return { deleted, receipt };
      }
    } catch (error) {
      if (deleted === 0 || !(error instanceof HansaError)) throw error;
      const description = `${deleted} rows were deleted before a request failed, so call \`clear\` again: ${error.description}`;
      const kind = error.kind === "cancelled" ? error.kind : "indeterminate";
      throw amend(error, { kind, applied: "maybe", description });
    }
  }

  /**
   * Writes a register if a condition holds. A `null` value deletes the register. If the condition does not
   * hold, the call fails with `CONDITION_FAILED`, and the error has the `current` row.
   *
   * The default level is strong. A regional keyspace requires `level: "regional"`.
   */
  @asyncCall
  async cas(keyspace: string, key: t.Bytes, value: t.Bytes | null, options: t.CasOptions): Promise<t.Written> {
    const expect = exactlyOne("ifAbsent, ifEtag and ifValue", [
      wire.flag(options?.ifAbsent, "ifAbsent") && ({ case: "expectAbsent", value: true } as const),
      options?.ifEtag !== undefined && ({ case: "expectEtag", value: wire.bytes(options.ifEtag, "ifEtag") } as const),
      options?.ifValue !== undefined &&
        ({ case: "expectValue", value: wire.bytes(options.ifValue, "ifValue") } as const),
    ]);
    const request = {
      ...rowAt(keyspace, key, options),
      expect,
      value: value === null ? undefined : wire.bytes(value, "value"),
      ttlMs: wire.ttl(options.ttlMs),
      keepTtl: wire.flag(options.keepTtl, "keepTtl"),
    };
    return this.#write({ case: "compareAndSet", value: request }, options, "strong");
  }

  /** Adds an amount, which may be negative, to a counter or quota. */
  @asyncCall
  async increment(
    keyspace: string,
    key: t.Bytes,
    by: t.Integer,
    options: t.WriteOptions & t.RowOptions = {},
  ): Promise<t.Written> {
    return this.#update(keyspace, key, { case: "increment", value: wire.int64(by, "by") }, options);
  }

  /** Adds an element to a set, or counts it in a distinct keyspace. */
  @asyncCall
  async add(
    keyspace: string,
    key: t.Bytes,
    element: t.Bytes,
    options: t.WriteOptions & t.RowOptions = {},
  ): Promise<t.Written> {
    return this.#update(keyspace, key, { case: "add", value: wire.bytes(element, "element") }, options);
  }

  /** Removes an element from a set. */
  @asyncCall
  async remove(
    keyspace: string,
    key: t.Bytes,
    element: t.Bytes,
    options: t.WriteOptions & t.RowOptions = {},
  ): Promise<t.Written> {
    return this.#update(keyspace, key, { case: "remove", value: wire.bytes(element, "element") }, options);
  }

  /** Turns a flag field of a map on or off. */
  @asyncCall
  async turn(
    keyspace: string,
    key: t.Bytes,
    enabled: boolean,
    options: t.WriteOptions & t.RowOptions & { field: t.Field },
  ): Promise<t.Written> {
    if (typeof enabled !== "boolean") throw invalid("`enabled` must be true or false", "enabled");
    return this.#update(keyspace, key, { case: "turn", value: enabled }, options);
  }

  /** Changes up to 100 rows of one partition key atomically. */
  @asyncCall
  async atomic(
    keyspace: string,
    key: t.Bytes,
    changes: readonly t.AtomicChange[],
    options: t.AtomicOptions = {},
  ): Promise<t.Written> {
    const value = {
      keyspace,
      key: wire.bytes(key, "key"),
      changes: wire.list(changes, "changes").map(atomicChange),
      conditions: wire.list(options.conditions ?? [], "conditions").map(atomicCondition),
      expectEtag: wire.optionalBytes(options.ifEtag, "ifEtag"),
      ttlMs: wire.ttl(options.ttlMs),
      keepTtl: wire.flag(options.keepTtl, "keepTtl"),
    };
    return this.#write({ case: "atomic", value }, options);
  }

  /**
   * Makes 1 to 1000 independent writes. If any item fails, also on its condition, the call fails with a `BatchWriteError`, which
   * has the result of every item. The batch is not atomic, so the other items may have been applied.
   *
   * The items must total less than 4 MiB, and must change different rows unless they are increments. If any item has a condition,
   * the default level is strong. The client retries the call, but does not retry failed items. With `repeat`, pass the same items
   * in the same order.
   */
  @asyncCall
  async batchWrite(
    keyspace: string,
    items: readonly batch.BatchItem[],
    options: batch.BatchWriteOptions = {},
  ): Promise<batch.BatchWritten> {
    const throwOnFailure = wire.flag(options.throwOnFailure ?? true, "throwOnFailure");
    const value = { keyspace, items: batch.encodeItems(items) };
    const plan = this.#writePlan("write", options, value.items.some((it) => it.expect.case) ? "strong" : undefined);
    batch.checkRepeat(options.repeat, items.length);
    const written = batch.written(keyspace, await execute(this.#router, { case: "batchWrite", value }, plan));
    const [first] = written.failures;
    if (first && throwOnFailure) throw new batch.BatchWriteError(first, written);
    return written;
  }

  /** Returns the builder of a transaction, which reads, checks and writes up to 100 registers, all or nothing. */
  transact(...none: []): Transact {
    if (none.length > 0) {
      const why = "it has no arguments: pass items to `item`, options to `commit`, or a function to `transaction`";
      throw amend(invalid(why), { call: "transact" });
    }
    return new Transact(this.#router, this.#session);
  }

  /**
   * Runs `work` as a transaction, and returns its result. If it throws, nothing is written.
   *
   * The function runs again if a row that it read has changed, so it must not have other effects. If the deadline passes first,
   * the error is `CONTENDED`. After an error with `applied: "maybe"`, its last run may have committed.
   *
   * In a session, the function sees the session's writes. If they are in a region that is down, or do not arrive within half of
   * the remaining time, it reads without them. Its reads are still checked. The transaction can then commit in strong-only
   * keyspaces, and fails with `SESSION_UNAVAILABLE` in others.
   *
   * The deadline and the signal end the call even if the function is still waiting. Its writes are then discarded.
   */
  transaction<T>(work: (tx: Transaction) => T | Promise<T>, ...options: [options?: TransactionOptions]): Promise<T> {
    return runTransaction(this.#router, this.#session, work, options);
  }

  #scan(call: string, value: ScanFilter, options: t.RangeOptions & { keysOnly?: boolean }): Pages<t.Row> {
    const body = { case: "scan", value } as const;
    const select = options.keysOnly ? pb.RangeSelect.KEYS : pb.RangeSelect.UNSPECIFIED;
    const fetch = this.#fetcher(call, body, select, options, ({ rows }) => rows.map(wire.row));
    return new Pages(firstToken(options), fetch, this.#counter(call, body, options));
  }

  #counter(call: string, body: ListBody, options: t.RangeOptions): Fetch<number> {
    return this.#fetcher(call, body, pb.RangeSelect.COUNT, options, (it) => [Number(it.count ?? 0n)]);
  }

  /** Returns a function that fetches one page of a scan, an index query or a set. */
  #fetcher<O extends ListBody["case"], Item>(
    call: string,
    body: ListBody & { case: O },
    select: pb.RangeSelect,
    options: t.RangeOptions,
    items: (reply: ReplyOf<O>) => Item[],
  ): Fetch<Item> {
    const [range, pageSize] = [wire.range(options, select), wire.count(options.pageSize, "pageSize")];
    const plan = this.#readPlan(options);
    const fetch: Fetch<Item> = async (pageToken) => {
      // The token replaces the start, whose key may belong to another region than this page.
      const start = pageToken?.length ? { startAfter: undefined } : {};
      const request = { case: body.case, value: { ...body.value, ...start, range, pageSize, pageToken } } as ListBody;
      const { reply, receipt } = await execute(this.#router, request, plan);
      const nextPageToken = nextToken(reply);
      const nextPageTokenText = nextPageToken && wire.tokenText(nextPageToken);
      return { items: items(reply as ReplyOf<O>), nextPageToken, nextPageTokenText, receipt };
    };
    return (pageToken) => asPartOf({ call, keyspace: body.value.keyspace }, () => fetch(pageToken));
  }

  #update(keyspace: string, key: t.Bytes, change: pb.UpdateRequest["change"], options: t.WriteOptions & t.RowOptions) {
    const value = { ...rowAt(keyspace, key, options), change };
    return this.#write({ case: "update", value }, options);
  }

  async #write(body: WriteBody, options: t.WriteOptions, usual?: t.Level): Promise<t.Written> {
    const { reply, receipt } = await execute(this.#router, body, this.#writePlan("write", options, usual));
    const total = "total" in reply ? reply.total : undefined;
    return serializable({ etag: wire.buffer(reply.etag), total, fence: reply.header?.fence || undefined, receipt });
  }

  #writePlan(effect: Effect, options: t.WriteOptions, usual?: t.Level): Plan {
    const repeats = options.repeat === undefined ? undefined : parseUnfinished(options.repeat);
    const level = repeats?.level ?? options.level ?? usual ?? this.#defaultLevel;
    return {
      ...callOptions(options),
      effect,
      level,
      repeats,
      session: this.#session,
      options: { level: wire.level(level), ackRegions: wire.count(options.ackRegions, "ackRegions") },
    };
  }

  #readPlan(options: t.ReadOptions & t.ProjectionOptions, unlessEtag?: Uint8Array): Plan {
    const wishes = wire.list(options.wishes ?? [], "wishes").map(wish);
    if (wishes.length > 0 && options.level !== undefined) {
      throw invalid("both `level` and `wishes` are set: use one of them", "wishes");
    }
    const level = wishes.length > 0 ? pb.Level.SLA : wire.level(options.level ?? this.#defaultLevel);
    const maxStalenessMs = wire.optionalDuration(options.maxStalenessMs, "maxStalenessMs", 1);
    return {
      ...callOptions(options),
      effect: "read",
      session: this.#session,
      options: { level, maxStalenessMs, wishes, unlessEtag, fields: wire.fields(options.fields) },
    };
  }

  get #defaultLevel(): t.Level | "default" {
    return this.#session ? "session" : "default";
  }
}

/** Copies the options that every call has, and no others. */
export function callOptions({ deadlineMs, signal, traceparent }: t.CallOptions): t.CallOptions {
  return { deadlineMs, signal, traceparent };
}

function rowKey(key: t.Bytes, { sort, field }: t.RowOptions) {
  return { key: wire.bytes(key, "key"), sort: wire.optionalBytes(sort, "sort"), field: wire.field(field) };
}

function rowAt(keyspace: string, key: t.Bytes, options: t.RowOptions) {
  return { keyspace, ...rowKey(key, options) };
}

function batchKey(it: t.Bytes | t.BatchKey) {
  if (typeof it === "string" || isUint8Array(it) || isBufferJson(it)) return rowKey(it as t.Bytes, {});
  checkOptions("a batch key", it);
  return { ...rowKey(it.key, it), element: wire.optionalBytes(it.element, "element") };
}

function wish(it: t.Wish): pb.Wish {
  checkOptions("a wish", it);
  return create(pb.WishSchema, {
    level: wire.level(it.level),
    maxStalenessMs: wire.optionalDuration(it.maxStalenessMs, "maxStalenessMs", 1),
    withinMs: wire.optionalDuration(it.withinMs, "withinMs", 1),
  });
}

function firstToken(options: t.PageOptions): Uint8Array | undefined {
  return wire.token(options.pageToken, "pageToken");
}

function nextToken(reply: { nextPageToken: Uint8Array }): Buffer | undefined {
  return reply.nextPageToken.length > 0 ? wire.buffer(reply.nextPageToken) : undefined;
}

function exactlyOne<T>(names: string, choices: readonly (T | false)[]): T {
  const [chosen, ...others] = choices.filter((it): it is T => it !== false);
  if (chosen === undefined || others.length > 0) throw invalid(`specify exactly one of ${names}`);
  return chosen;
}

function atomicChange(it: t.AtomicChange) {
  checkOptions("an atomic change", it);
  const change = exactlyOne<pb.AtomicChange["change"]>("put, delete, increment, add and remove in each change", [
    "put" in it && { case: "put", value: wire.bytes(it.put, "put") },
    "delete" in it && wire.flag(it.delete, "delete") && { case: "delete", value: true },
    "increment" in it && { case: "increment", value: wire.int64(it.increment, "increment") },
    "add" in it && { case: "add", value: wire.bytes(it.add, "add") },
    "remove" in it && { case: "remove", value: wire.bytes(it.remove, "remove") },
  ]);
  return { sort: wire.optionalBytes(it.sort, "sort"), change };
}

function atomicCondition(it: t.AtomicCondition) {
  checkOptions("an atomic condition", it);
  const expect = exactlyOne<pb.AtomicCondition["expect"]>("absent and value in each condition", [
    "absent" in it && wire.flag(it.absent, "absent") && { case: "absent", value: true },
    "value" in it && { case: "value", value: wire.bytes(it.value, "value") },
  ]);
  return { sort: wire.optionalBytes(it.sort, "sort"), expect };
}
