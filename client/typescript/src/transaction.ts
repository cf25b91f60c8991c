// Runs an application's function as a transaction. A *run* is one call of the function. client/conformance/protocols.md has
// the rules.

import { randomBytes } from "node:crypto";
import { isGeneratorObject } from "node:util/types";

import { create, toBinary } from "@bufbuild/protobuf";

import { asSyncPartOf, attribute } from "./calls.js";
import { nextTurn, performance } from "./clock.js";
import { amend, HansaError, invalid } from "./errors.js";
import { deadlineExceeded, execute } from "./execute.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import { exactOptions } from "./options.js";
import { DEADLINE_MAX_MS, type Router } from "./router.js";
import { Interrupted, Scope, withScope } from "./scope.js";
import type { SessionState } from "./session-state.js";
import {
  checkLevel,
  encodeItem,
  ITEMS_MAX,
  send,
  type Item,
  type TransactionLevel,
  type TransactionOptions,
  type ValueOptions,
} from "./transact.js";
import type { Bytes, CallOptions, Expiry, Found, RowOptions } from "./types.js";
import * as wire from "./wire.js";

/** The first and the last limit of the pause between two runs. A node may be holding the rows during the pause. */
const PAUSE_MIN_MS = 5;
const PAUSE_MAX_MS = 50;
/** After a failed run of at least this duration, the node reserves the rows, so the next run starts without a pause. */
const SLOW_RUN_MS = 100;
const ORIGIN = { call: "transaction" };
const READ_FAILED = {
  regional: "a read of the function did not complete: try again, or increase the deadline",
  strong: "a read of the function did not complete: try again, increase the deadline or use another region",
};
/** The messages of these errors can recommend another level, which a function cannot choose. */
const LEVEL_UNAVAILABLE = ["DEADLINE_EXCEEDED", "QUORUM_UNREACHABLE", "SESSION_UNAVAILABLE"];

/** One row that a run has used. */
interface Access {
  id: string;
  /** An item that only names the row. */
  row: pb.TransactItem;
  read?: Found;
  /** The expiry of `read` if the function has seen it. A touch then invalidates the read. */
  expiresAtMs?: bigint;
  write?: pb.TransactItem;
}

/** The outcome of a run, and the rows to commit or validate. */
type Run<T> = [{ value: T } | { thrown: unknown }, Access[]];

/**
 * The reads and writes of one run of a transaction's function. It cannot be used after that run. If a method fails, the run
 * writes nothing, even if the function catches the error.
 */
export class Transaction {
  readonly #read: (access: Access) => Promise<Found>;
  readonly #rows = new Map<string, Access>();
  #readsInFlight = 0;
  #hasEnded = false;
  /** The first error of a method. */
  #failure: { thrown: unknown } | undefined;

  /** @internal */
  constructor(read: (access: Access) => Promise<Found>) {
    this.#read = read;
  }

  /** Returns a register's value, or undefined if it is absent. Reads are repeatable, and see this run's writes. */
  async get(keyspace: string, key: Bytes, ...options: [options?: RowOptions]): Promise<Buffer | undefined> {
    const access = this.#access(() => ({ ...exactOptions("a row in a transaction", options), keyspace, key }));
    const change = access.write?.change;
    if (change) return change.case === "put" ? wire.buffer(change.value) : undefined;
    const { value } = await this.#readStored(access);
    return value && wire.buffer(value);
  }

  /** Returns a register's expiry. Like `get`, it is repeatable and sees this run's writes. */
  async expiry(keyspace: string, key: Bytes, ...options: [options?: RowOptions]): Promise<Expiry> {
    const access = this.#access(() => ({ ...exactOptions("a row in a transaction", options), keyspace, key }));
    const { write } = access;
    if (!write || write.keepTtl) {
      const { found, expiresAt } = await this.#readStored(access);
      if (found && expiresAt) access.expiresAtMs = BigInt(expiresAt.getTime());
      if (found) return expiresAt ? { kind: "at", at: new Date(expiresAt) } : { kind: "never" };
    }
    if (write?.change.case !== "put") return { kind: "absent" };
    return write.ttlMs ? { kind: "ttl", ttlMs: Number(write.ttlMs) } : { kind: "default" };
  }

  /** Writes a register when the transaction commits. */
  put(keyspace: string, key: Bytes, value: Bytes, ...options: [options?: ValueOptions]): void {
    this.#access(() => ({ ...exactOptions("a write in a transaction", options), keyspace, key, put: value }));
  }

  /** Deletes a register when the transaction commits. */
  delete(keyspace: string, key: Bytes, ...options: [options?: RowOptions]): void {
    this.#access(() => ({ ...exactOptions("a row in a transaction", options), keyspace, key, delete: true }));
  }

  /** @internal Calls the function. Throws only if the scope ends first. */
  async run<T>(work: (tx: Transaction) => T | Promise<T>, scope: Scope): Promise<Run<T>> {
    try {
      scope.throwIfEnded();
      const value = await scope.wait(Promise.resolve(work(this)));
      if (this.#readsInFlight > 0 || isGeneratorObject(value)) {
        throw amend(invalid("the function returned before its work was done: await every `get`"), ORIGIN);
      }
      this.#hasEnded = true;
      // A callback that the function did not await may be about to write. Its rejected write must stop the commit.
      await scope.wait(nextTurn());
      if (this.#failure) throw this.#failure.thrown;
      return [{ value }, [...this.#rows.values()].filter((it) => it.read ?? it.write)];
    } catch (thrown) {
      scope.throwIfEnded();
      return [{ thrown }, [...this.#rows.values()].filter((it) => it.read).map((it) => ({ ...it, write: undefined }))];
    } finally {
      this.#hasEnded = true;
    }
  }

  /** Returns the row as it is without this run's writes. */
  async #readStored(access: Access): Promise<Found> {
    this.#readsInFlight += 1;
    try {
      const found = access.read ?? (await this.#read(access));
      // Concurrent reads of one row must agree.
      return (access.read ??= found);
    } catch (thrown) {
      this.#failure ??= { thrown };
      throw thrown;
    } finally {
      this.#readsInFlight -= 1;
    }
  }

  /** Like `#buffer`, but an error also fails the run. */
  #access(describe: () => Item): Access {
    try {
      return this.#buffer(describe);
    } catch (thrown) {
      this.#failure ??= { thrown };
      throw thrown;
    }
  }

  /** Returns the state of an item's row, after buffering the item's change if it has one. */
  #buffer(describe: () => Item): Access {
    return asSyncPartOf(ORIGIN, () => {
      if (this.#hasEnded) throw invalid("the run has ended: make all reads and writes before the function returns");
      const item = encodeItem(describe());
      const row: pb.TransactItem = { ...item, change: { case: undefined }, ttlMs: 0n, keepTtl: false };
      const id = Buffer.from(toBinary(pb.TransactItemSchema, row)).toString("latin1");
      if (!this.#rows.has(id) && this.#rows.size >= ITEMS_MAX) {
        throw invalid(`a transaction can use at most ${ITEMS_MAX} rows: split it`, "items");
      }
      const access = this.#rows.get(id) ?? { id, row };
      // The node sees only the last write to a row, so the expiry that an earlier write has set is kept here.
      if (item.keepTtl && access.write) {
        item.keepTtl = access.write.keepTtl;
        if (access.write.change.case === "put") item.ttlMs = access.write.ttlMs;
      }
      if (item.change.case) access.write = item;
      this.#rows.set(id, access);
      return access;
    });
  }
}

/** @internal */
export async function runTransaction<T>(
  router: Router,
  session: SessionState | undefined,
  work: (tx: Transaction) => T | Promise<T>,
  options: [TransactionOptions?],
): Promise<T> {
  const runs = asSyncPartOf(ORIGIN, () => {
    if (typeof work !== "function") throw invalid("`work` must be a function, followed by the options", "work");
    return new Runs(router, session, exactOptions("`transaction`", options));
  });
  for (;;) {
    const [outcome, rows] = await runs.run(work).catch((error) => runs.report(error));
    const cause = "thrown" in outcome ? outcome.thrown : undefined;
    if (!(await runs.finish(rows).catch((error) => runs.report(withKeyspaces(error, rows), undefined, cause))))
      continue;
    if ("thrown" in outcome) throw outcome.thrown;
    return outcome.value;
  }
}

/** The state that all runs of one function share. */
class Runs {
  readonly #startedAt = performance.now();
  readonly #totalMs: number;
  readonly #level: TransactionLevel;
  readonly #id = randomBytes(8).readBigUInt64LE();
  #conflicts = 0;
  #runStartedAt = 0;
  /** The node that rejected the previous run, and may have reserved the rows for this run. */
  #node: string | undefined;
  /** The rows of the previous run. Undefined marks a row that has changed to an unknown value. */
  #known = new Map<string, Found | undefined>();
  /** Whether a read has fallen back from level session to eventual. */
  #hasFallenBack = false;
  /** Resolves when the latest read in the session has ended. */
  #lastSessionRead: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly router: Router,
    private readonly session: SessionState | undefined,
    private readonly options: TransactionOptions,
  ) {
    this.#level = checkLevel(options.level);
    this.#totalMs = wire.duration(options.deadlineMs ?? router.deadlineMs, "deadlineMs", 1, DEADLINE_MAX_MS);
  }

  /** Calls the function once. A promise cannot be cancelled, so an interrupted run only loses the use of its handle. */
  async run<T>(work: (tx: Transaction) => T | Promise<T>): Promise<Run<T>> {
    this.#runStartedAt = performance.now();
    const read = (it: Access): Promise<Found> => this.#read(it).catch((error) => this.report(error, it.row.keyspace));
    const scope = new Scope(this.router.calls, { signal: this.options.signal, timeoutMs: Math.max(this.#leftMs, 0) });
    try {
      return await new Transaction(read).run(work, scope);
    } catch (error) {
      if (!(error instanceof Interrupted)) throw error;
      if (error.why !== "deadline") throw error.toError();
      const problem = "the deadline passed while the function or one of its reads was waiting";
      throw deadlineExceeded(`${problem}: try again, or increase the deadline`);
    } finally {
      scope.end();
    }
  }

  async #read({ id, row }: Access): Promise<Found> {
    if (this.#known.has(id)) return this.#known.get(id) ?? this.#get(row, wire.level(this.#level));
    if (this.#level === "regional") return this.#get(row, pb.Level.REGIONAL);
    try {
      return await (this.session ? this.#getInSession(row) : this.#get(row, pb.Level.EVENTUAL));
    } catch (error) {
      // A grant can be limited to level strong.
      if (error instanceof HansaError && error.reason === "ACCESS_DENIED") return this.#get(row, pb.Level.STRONG);
      throw error;
    }
  }

  /** Commits or validates a run. Returns false if the function must run again. */
  async finish(rows: Access[]): Promise<boolean> {
    const sentAt = performance.now();
    const runMs = Math.floor(sentAt - this.#runStartedAt);
    const run = create(pb.FunctionRunSchema, { id: this.#id, earlierRuns: this.#conflicts, runMs });
    try {
      if (rows.length > 0)
        await send(this.router, this.session, rows.map(itemOf), { ...this.#remaining(), level: this.#level }, run);
      return true;
    } catch (error) {
      if (!(error instanceof HansaError && error.reason === "CONDITION_FAILED" && error.applied === "no")) throw error;
      this.#node = this.router.endpoints.find((it) => it.url === error.endpoint)?.node;
      // If the error does not list any items, every read may be stale.
      const hasItems = error.failedItems.length > 0;
      this.#known = new Map(rows.filter((it) => it.read).map((it) => [it.id, hasItems ? it.read : undefined]));
      for (const { index, current } of error.failedItems) {
        const row = rows[index];
        if (!row) throw wire.badReply(false);
        this.#known.set(row.id, current);
      }
    }
    const limitMs = runMs < SLOW_RUN_MS ? Math.min(PAUSE_MIN_MS * 2 ** this.#conflicts, PAUSE_MAX_MS) : 0;
    const pauseMs = Math.random() * limitMs;
    this.#conflicts += 1;
    // A commit that starts just before the deadline usually ends with an unknown outcome.
    const neededMs = Math.min(2 * (performance.now() - sentAt), this.#totalMs / 4);
    if (pauseMs + neededMs >= this.#remaining().deadlineMs) throw this.#contended();
    await withScope(this.router.calls, this.options.signal, (scope) => scope.sleep(pauseMs));
    return false;
  }

  /** Throws the error of a request as an error of the whole call. */
  report(error: unknown, keyspace?: string, cause?: unknown): never {
    if (!(error instanceof HansaError)) throw error;
    const isContended = this.#conflicts > 0 && error.reason === "DEADLINE_EXCEEDED" && error.applied === "no";
    const description = `the transaction may have committed: read its rows at level ${this.#level} before you run the function again`;
    // The caller does not have the items, so it cannot repeat the request.
    const unknown = error.applied === "maybe" && { unfinished: undefined, description };
    const changes = { ...unknown, cause: error.cause ?? cause };
    throw attribute(amend(isContended ? this.#contended() : error, changes), {
      ...ORIGIN,
      keyspace: keyspace ?? error.keyspace,
    });
  }

  /**
   * Reads at level session if possible, or else at eventual. A commit in a strong-only keyspace does not need the session's
   * writes, so the reads must leave time for it.
   */
  #getInSession(row: pb.TransactItem): Promise<Found> {
    // The reads run in turn, so that only one of several concurrent reads waits.
    const read = this.#lastSessionRead.then(() => {
      if (this.#hasFallenBack) return this.#get(row, pb.Level.EVENTUAL);
      const withinMs = Math.ceil(this.#remaining().deadlineMs / 2);
      return this.#get(row, pb.Level.SLA, [
        create(pb.WishSchema, { level: pb.Level.SESSION, withinMs }),
        create(pb.WishSchema, { level: pb.Level.EVENTUAL }),
      ]);
    });
    this.#lastSessionRead = read.catch(() => undefined);
    return read;
  }

  async #get({ keyspace, key, sort, field }: pb.TransactItem, level: pb.Level, wishes: pb.Wish[] = []): Promise<Found> {
    const plan = { ...this.#remaining(), effect: "read", session: this.session, options: { level, wishes } } as const;
    try {
      const { reply, receipt } = await execute(
        this.router,
        { case: "get", value: { keyspace, key, sort, field } },
        plan,
      );
      this.#hasFallenBack ||= receipt.wish === 1;
      return wire.found(reply);
    } catch (error) {
      if (!(error instanceof HansaError && LEVEL_UNAVAILABLE.includes(error.reason))) throw error;
      throw amend(error, { description: READ_FAILED[this.#level] });
    }
  }

  get #leftMs(): number {
    return this.#startedAt + this.#totalMs - performance.now();
  }

  /** Returns the options for the next request. */
  #remaining(): CallOptions & { deadlineMs: number; node: string | undefined } {
    const deadlineMs = this.#leftMs;
    if (deadlineMs < 1) throw deadlineExceeded("the deadline passed before the commit: increase it");
    return { signal: this.options.signal, traceparent: this.options.traceparent, deadlineMs, node: this.#node };
  }

  #contended(): HansaError {
    const problem = `other writes changed the rows that the function read (runs: ${this.#conflicts})`;
    const description = `${problem}: try again, or increase the deadline`;
    return new HansaError({ kind: "unavailable", applied: "no", reason: "CONTENDED", description });
  }
}

/** Names the keyspace of the item in `field`, or else of the first failed item. A function does not number its rows. */
function withKeyspaces(error: unknown, rows: Access[]): unknown {
  if (!(error instanceof HansaError)) return error;
  const [item, ...path] = (error.field ?? "").split(".");
  const inField = rows.findIndex((_, index) => item === `items[${index}]`);
  const index = inField >= 0 ? inField : error.failedItems[0]?.index;
  const keyspace = index === undefined ? undefined : rows[index]?.row.keyspace;
  if (keyspace === undefined) return error;
  const description = `${error.description}; items[${index}] is a row in keyspace \`${keyspace}\``;
  return amend(error, { description, keyspace, field: inField >= 0 ? path.join(".") || undefined : error.field });
}

function itemOf({ row, read, expiresAtMs = 0n, write = row }: Access): pb.TransactItem {
  if (!read) return write;
  if (!read.found) return { ...write, expect: { case: "found", value: false } };
  return { ...write, expect: { case: "etag", value: read.etag }, ifExpiresAtMs: expiresAtMs };
}
