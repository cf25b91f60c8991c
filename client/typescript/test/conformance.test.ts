// Runs the cases in client/conformance, whose README defines their format.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once as event } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { HansaError, RetryAfter } from "hansa-client";
import type * as hansa from "hansa-client";

import { Cluster, CONFORMANCE, THREE_REGIONS } from "./cluster.js";
import { eventually, failure, TIMEOUT } from "./support.js";

type Fields = Record<string, unknown>;

const LIMIT_MS = 30_000;

// A correct call must not cause a warning. Some cases have workers that fail or are late.
const WORKER_WARNINGS = ["HANSA_HANDLER_FAILED", "HANSA_HANDLER_OVERDUE", "HANSA_LATE_ACK", "HANSA_RETRYING"];
process.on("warning", ({ name, message, code = "" }: NodeJS.ErrnoException) => {
  assert.ok(name !== "HansaWarning" || WORKER_WARNINGS.includes(code), message);
});

const cluster = new Cluster();
const clients = new Map<string, hansa.Client>();

before(async () => {
  await cluster.start(THREE_REGIONS);
  for (const node of cluster.nodes) clients.set(node.region, await cluster.client([node]));
}, TIMEOUT);
after(() => cluster.stop());

for (const file of readdirSync(join(CONFORMANCE, "cases"))) {
  describe(file, () => {
    const cases = JSON.parse(readFileSync(join(CONFORMANCE, "cases", file), "utf8")) as { name: string }[];
    for (const it of cases) {
      test(it.name, TIMEOUT, () => runCase(it));
    }
  });
}

async function runCase(it: object): Promise<void> {
  const text = JSON.stringify(it).replaceAll("{run}", randomBytes(8).toString("hex"));
  const names = new Map<string, unknown>(clients);
  for (const step of (JSON.parse(text) as { steps: Fields[] }).steps) {
    await runStep(resolve(step, names) as Fields, names).catch((cause: unknown) => {
      throw new Error(`step failed: ${JSON.stringify(step)}: ${String(cause)}`, { cause });
    });
  }
}

/** Repeats a call after temporary errors, because a busy machine can make a node unavailable for a moment. */
async function persist<T>(call: () => Promise<T>): Promise<T> {
  const until = performance.now() + LIMIT_MS;
  for (;;) {
    try {
      return await call();
    } catch (error) {
      if (!(error instanceof HansaError && error.temporary) || performance.now() > until) throw error;
      await sleep(error.retryAfterMs ?? 100);
    }
  }
}

async function runStep(step: Fields, names: Map<string, unknown>): Promise<void> {
  const { op, on = "us-east", as, expect, error, until, concurrently = 1, ...args } = step;
  const target = names.get(on as string) ?? assert.fail(`unknown target ${String(on)}`);
  const once = async () => {
    const reader = new Arguments(args);
    const call = persist(() => perform(op as string, target, reader));
    const result = await (error === undefined ? call : failure(call));
    reader.checkAllUsed();
    const pattern = error ?? expect;
    if (pattern !== undefined) assert.ok(matches(pattern, result), `unexpected result: ${inspect(result, false, 5)}`);
    if (as !== undefined) names.set(as as string, result);
  };
  await Promise.all(
    Array.from({ length: concurrently as number }, () => (until ? eventually(once, LIMIT_MS) : once())),
  );
}

/** Replaces the special forms of values. */
function resolve(value: unknown, names: Map<string, unknown>): unknown {
  if (Array.isArray(value)) return value.map((it) => resolve(it, names));
  if (typeof value !== "object" || value === null) return value;
  const { $hex, $int, $ref } = value as Record<string, string | undefined>;
  if ($hex !== undefined) return Buffer.from($hex, "hex");
  if ($int !== undefined) return BigInt($int);
  if ($ref !== undefined) {
    const [name = "", field = ""] = $ref.split(".");
    return (names.get(name) as Fields)[camelCase(field)] ?? assert.fail(`unknown reference ${$ref}`);
  }
  return Object.fromEntries(Object.entries(value).map(([name, it]) => [name, resolve(it, names)]));
}

function camelCase(name: string): string {
  return name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
}

function matches(pattern: unknown, actual: unknown): boolean {
  if (pattern === null) return actual === undefined;
  if (actual instanceof Buffer) {
    return (typeof pattern === "string" || pattern instanceof Buffer) && actual.equals(Buffer.from(pattern));
  }
  if (typeof actual === "bigint" && typeof pattern === "number") return actual === BigInt(pattern);
  if (typeof pattern !== "object" || pattern instanceof Buffer) return pattern === actual;
  if ("$greater" in pattern) {
    return (typeof actual === "bigint" || typeof actual === "number") && actual > (pattern.$greater as bigint);
  }
  if (Array.isArray(actual)) {
    const hasEach = (items: unknown[]) => items.every((item) => actual.some((it) => matches(item, it)));
    const { $unordered, $contains } = pattern as Record<string, unknown[] | undefined>;
    if ($unordered) return $unordered.length === actual.length && hasEach($unordered);
    if ($contains) return hasEach($contains);
    return (
      Array.isArray(pattern) && pattern.length === actual.length && pattern.every((it, i) => matches(it, actual[i]))
    );
  }
  if (Array.isArray(pattern) || typeof actual !== "object" || actual === null) return false;
  return Object.entries(pattern).every(([name, it]) => {
    const field = name === "expires" ? "expiresAt" : camelCase(name);
    assert.ok(field in actual, `unknown result field ${name}`);
    const value = (actual as Fields)[field];
    return matches(it, name === "expires" ? value !== undefined : value);
  });
}

/** The arguments of a step. The runner fails if an operation does not read all of them. */
class Arguments {
  readonly #unused: Set<string>;

  constructor(private readonly values: Fields) {
    this.#unused = new Set(Object.keys(values));
  }

  get<T = hansa.Bytes>(name: string): T {
    this.#unused.delete(name);
    return this.values[name] as T;
  }

  /** Returns arguments as the SDK's options, which have the same names in camel case. */
  options<T>(...names: string[]): T {
    const entries = [
      ...names.map((it) => [it, this.get(it)] as const),
      ...Object.entries(this.get<Fields>("extra") ?? {}),
    ];
    return Object.fromEntries(
      entries.filter(([, it]) => it !== undefined).map(([name, it]) => [camelCase(name), it]),
    ) as T;
  }

  read<T>(...more: string[]): T {
    const wishes = this.get<Fields[] | undefined>("wishes")?.map((it) => {
      const wish = new Arguments(it);
      const options = wish.options("level", "within_ms", "max_staleness_ms");
      wish.checkAllUsed();
      return options;
    });
    return { ...this.options<T>("level", "max_staleness_ms", "fields", ...more), wishes };
  }

  write<T>(...more: string[]): T {
    return this.options("level", "ack_regions", ...more);
  }

  checkAllUsed(): void {
    assert.deepEqual([...this.#unused], [], "unknown arguments");
  }
}

interface Stream {
  stream: hansa.Changes;
  page: hansa.ChangePage;
}

interface Worker {
  consumer: hansa.Consumer;
  deliveries: hansa.Delivery[];
}

interface Job {
  ifValue?: string;
  ifCall?: number;
  extendMs?: number;
  workMs?: number;
  retryAfterMs?: number;
}

async function run(consumer: hansa.Consumer, args: Arguments): Promise<unknown> {
  const jobs = args.get<Fields[]>("jobs").map((it) => {
    const members = new Arguments(it);
    const job = members.options<Job>("if_value", "if_call", "extend_ms", "work_ms", "retry_after_ms");
    members.checkAllUsed();
    return job;
  });
  const [untilStarted, untilFinished] = [args.get<number>("until_started"), args.get<number>("until_finished")];
  const calls: { key: string; value?: string; attempt: number; alone?: boolean; sincePreviousMs: number }[] = [];
  const running: string[] = [];
  const errors: unknown[] = [];
  const stop = new AbortController();
  let [finished, mostRunning, mostRunningOfAKey] = [0, 0, 0];
  let previousAt: number | undefined;
  const handler = async (delivery: hansa.Delivery) => {
    const { change, attempt, alone } = delivery;
    const [key, value, now] = [change.key.toString(), change.value?.toString(), performance.now()];
    const call = calls.push({ key, value, attempt, alone, sincePreviousMs: Math.floor(now - (previousAt ?? now)) });
    previousAt = now;
    mostRunning = Math.max(mostRunning, running.push(key));
    mostRunningOfAKey = Math.max(mostRunningOfAKey, running.filter((it) => it === key).length);
    if (call === untilStarted) stop.abort();
    const job = jobs.find((it) => (it.ifValue ?? value) === value && (it.ifCall ?? call) === call) ?? {};
    try {
      if (job.extendMs !== undefined) assert.deepEqual(await consumer.extend([delivery], job.extendMs), []);
    } catch (error) {
      errors.push(error);
      stop.abort();
    }
    if (job.workMs !== undefined) await sleep(job.workMs);
    running.splice(running.indexOf(key), 1);
    if (++finished === untilFinished) stop.abort();
    if (job.retryAfterMs !== undefined) throw new RetryAfter(job.retryAfterMs, "the case asks for a retry");
  };
  const limit = setTimeout(() => {
    errors.push(new Error(`the worker has not finished in time: ${inspect(calls)}`));
    stop.abort();
  }, LIMIT_MS);
  await consumer
    .run(handler, { ...args.options<hansa.RunOptions>("concurrency"), signal: stop.signal })
    .finally(() => clearTimeout(limit));
  if (errors.length > 0) throw errors[0];
  const keys = [...new Set(calls.map((it) => it.key))]
    .sort()
    .map((key) => ({ key, values: calls.filter((it) => it.key === key).map((it) => it.value) }));
  return { calls, keys, mostRunning, mostRunningOfAKey };
}

async function transact(on: hansa.Operations, fields: Fields[]): Promise<unknown> {
  const items = fields.map((it) => new Arguments(it).options<hansa.Item>(...Object.keys(it)));
  const done = await on.transact().items(items).commit();
  return {
    ...done,
    rows: items.flatMap((it, index) => (it.read ? [done.row(index)] : [])),
    written: items.flatMap((it, index) => ("put" in it || "delete" in it || "add" in it ? [done.written(index)] : [])),
  };
}

type FunctionCall = Fields & { call: string; keyspace: string; key: string; value: string };

async function transaction(on: hansa.Operations, calls: FunctionCall[]): Promise<unknown> {
  const result = { runs: 0, values: [] as unknown[], thrown: false };
  const own = new Error("the application's error");
  try {
    return await on.transaction(async (tx) => {
      result.runs += 1;
      result.values = [];
      for (const { call, keyspace, key, value, ...options } of calls) {
        const row = new Arguments(options).options<hansa.RowOptions>(...Object.keys(options));
        if (call === "throw") throw own;
        else if (call === "get") result.values.push(await tx.get(keyspace, key, row));
        else if (call === "expiry") result.values.push((await tx.expiry(keyspace, key, row)).kind);
        else if (call === "put") tx.put(keyspace, key, value, row);
        else if (call === "delete") tx.delete(keyspace, key, row);
        else if (call !== "interfere") assert.fail(`unknown call ${call}`);
        else if (result.runs === 1) await persist(() => on.put(keyspace, key, value, { ...row, level: "strong" }));
      }
      return result;
    });
  } catch (error) {
    if (error !== own) throw error;
    return { ...result, thrown: true };
  }
}

async function perform(op: string, target: unknown, args: Arguments): Promise<unknown> {
  const [on, client, session] = [target as hansa.Operations, target as hansa.Client, target as hansa.Session];
  const keyspace = () => args.get<string>("keyspace");
  const at = () => [keyspace(), args.get("key")] as const;
  const row = ["sort", "field"];
  const range = ["page_size", "gte", "gt", "lte", "lt", "descending", "limit"];
  const rows = [...range, "keys_only", "start_after"];
  const list = async (name: string, pages: () => hansa.Pages<unknown>) =>
    args.get("count") ? { count: await pages().count() } : { [name]: await pages().toArray() };
  const lock = () => (target as { lock: hansa.Lock }).lock;
  const open = async (stream: hansa.Changes): Promise<Stream> => ({ stream, page: await stream.next() });
  switch (op) {
    case "get":
      return on.get(...at(), args.read(...row));
    case "get_unless":
      return on.getUnless(...at(), args.get("etag"), args.read(...row));
    case "contains":
      return on.contains(...at(), args.get("element"), args.read(...row));
    case "batch_get":
      return on.batchGet(keyspace(), args.get("keys"), args.read());
    case "put":
      return on.put(...at(), args.get("value"), args.write(...row, "ttl_ms", "keep_ttl", "context"));
    case "touch":
      return on.touch(...at(), args.write(...row, "ttl_ms"));
    case "delete":
      return on.delete(...at(), args.write(...row, "context"));
    case "clear":
      return on.clear(...at(), args.write(...row));
    case "cas":
      return on.cas(...at(), args.get("value"), args.write(...row, "if_absent", "if_etag", "if_value", "keep_ttl"));
    case "increment":
      return on.increment(...at(), args.get("by"), args.write(...row));
    case "add":
    case "remove":
      return on[op](...at(), args.get("element"), args.write(...row));
    case "turn":
      return on.turn(...at(), args.get("enabled"), args.write(...row));
    case "atomic":
      return on.atomic(...at(), args.get("changes"), args.write("conditions", "if_etag"));
    case "transact":
      return transact(on, args.get("items"));
    case "transaction":
      return transaction(on, args.get("calls"));
    case "overlap":
      return on.overlap(...at(), args.get("other_key"), args.read("at_least"));
    case "scan": {
      const options = args.read<hansa.ScanOptions>("key", "sort_prefix", "key_prefix", ...rows);
      const [index, of] = [args.get<number | undefined>("slice"), args.get<number | undefined>("slices")];
      if (of === undefined) return list("rows", () => on.scan(keyspace(), options));
      const indexes = index === undefined ? [...Array(of).keys()] : [index];
      const slices = indexes.map((index) => on.scan(keyspace(), { ...options, slice: { index, of } }).toArray());
      return { rows: (await Promise.all(slices)).flat() };
    }
    case "query":
      return list("rows", () => on.query(...at(), args.read("sort_prefix", ...rows)));
    case "query_index":
      return list("rows", () =>
        on.queryIndex(
          keyspace(),
          args.get("index"),
          args.get("match") ?? [],
          args.read("order", "prefix", "duplicates", ...rows),
        ),
      );
    case "create_index": {
      const spec = args.options<hansa.IndexSpec>("match", "order", "key_prefix", "map_field", "unique");
      return { changed: await client.createIndex(keyspace(), args.get("name"), spec) };
    }
    case "create_keyspaces":
      return client.createKeyspaces(
        args.get<Fields[]>("keyspaces").map((it) => new Arguments(it).options(...Object.keys(it))),
      );
    case "list_keyspaces":
      return { keyspaces: await client.listKeyspaces() };
    case "set_keyspace_ttl":
      return client.setKeyspaceTtl(args.get("name"), args.get("ttl_ms"));
    case "drop_keyspaces":
      return client.dropKeyspaces(args.get("names"));
    case "purge_keyspaces":
      return client.purgeKeyspaces(args.get("names"));
    case "list_indexes":
      return {
        indexes: (await client.listIndexes(keyspace())).map((it) => ({ ...it, keyPrefix: Buffer.of(), ...it.spec })),
      };
    case "verify_index": {
      const nodes = await client.verifyIndex(keyspace(), args.get("name"));
      return { nodes: nodes.map((it) => ({ ...it, error: it.error ?? "" })) };
    }
    case "drop_index":
      return { changed: await client.dropIndex(keyspace(), args.get("name")) };
    case "page": {
      const { value } = await on
        .query(...at(), args.read("page_size", "page_token"))
        .pages()
        .next();
      return { rows: value?.items, next: value?.nextPageTokenText ?? "" };
    }
    case "fields":
      return list("rows", () => on.fields(...at(), args.read("sort", "keys_only", ...range)));
    case "members":
      return list("elements", () => on.members(...at(), args.read(...row, ...range)));
    case "partition_keys":
      return list("keys", () => on.partitionKeys(keyspace(), args.read("key_prefix", "page_size")));
    case "lock":
      try {
        return { acquired: true, lock: await client.lock(...at(), args.options("lease_ms", "wait_ms", "owner")) };
      } catch (error) {
        if (error instanceof HansaError && error.reason === "CONDITION_FAILED") return { acquired: false };
        throw error;
      }
    case "held":
      return { held: lock().held, fence: lock().fence };
    case "lost":
      return lock().signal.aborted || event(lock().signal, "abort");
    case "release":
      return lock().release();
    case "end_block":
      return lock()[Symbol.asyncDispose]();
    case "session":
      return client.session(args.get("token") ?? args.get("token_text"));
    case "resume":
      return client.resume(args.get("text"));
    case "export":
      return { text: await session.export(args.options("ahead")) };
    case "token":
      return { token: await session.token(), text: await session.tokenText() };
    case "changes": {
      const cursor = args.get<string | undefined>("cursor");
      const options = args.options<hansa.ChangesOptions>("key", "key_prefix", "level", "keys_only", "fields");
      return open(client.changes(keyspace(), { ...options, from: cursor === undefined ? "now" : { cursor } }));
    }
    case "watch":
      return open(client.watch(keyspace(), args.options("key", "key_prefix", "fields")));
    case "take": {
      const held = target as Stream;
      const [changes, signal] = [held.page.changes.splice(0), AbortSignal.timeout(LIMIT_MS)];
      while (changes.length < args.get<number>("count")) {
        held.page = await persist(() => held.stream.next({ signal }));
        changes.push(...held.page.changes.splice(0));
      }
      return { changes, cursor: held.page.cursor };
    }
    case "create_consumer":
      return client.createConsumer(
        args.get("name"),
        args.options("keyspace", "key_prefix", "slices", "tries", "dead_letters"),
      );
    case "delete_consumer":
      return client.deleteConsumer(args.get("name"));
    case "consumers":
      return { names: (await client.consumers()).map((it) => it.name) };
    case "consumer":
      return {
        consumer: client.consumer(keyspace(), args.get("name"), {
          ...args.options<hansa.ConsumerOptions>("fields"),
          answerWithinMs: args.get("ack_timeout_ms"),
        }),
        deliveries: [],
      } satisfies Worker;
    case "pull": {
      const [worker, signal] = [target as Worker, AbortSignal.timeout(LIMIT_MS)];
      const waitMs = args.get<number | undefined>("wait_ms");
      const count = args.get<number | undefined>("count") ?? 1;
      const deliveries = [];
      do deliveries.push(...(await worker.consumer.pull({ signal, waitMs })));
      while (waitMs === undefined && deliveries.length < count);
      if (deliveries.length > 0) worker.deliveries = deliveries;
      return { deliveries };
    }
    case "extend": {
      const { consumer, deliveries } = target as Worker;
      return { lost: (await consumer.extend(deliveries, args.get("timeout_ms"))).length };
    }
    case "run":
      return run((target as Worker).consumer, args);
    case "ack": {
      const { consumer, deliveries } = target as Worker;
      await sleep(args.get<number | undefined>("delay_ms") ?? 0);
      const failed = deliveries.map((delivery) => ({ delivery, afterMs: 1 }));
      const lost = await (args.get("outcome") === "done" ? consumer.ack(deliveries) : consumer.ack([], failed));
      return { lost: lost.length };
    }
    default:
      assert.fail(`unknown operation ${op}`);
  }
}
