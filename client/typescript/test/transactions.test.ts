// Retries, reruns and mistakes in transactions, against fake nodes. The conformance suite uses real ones.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { status } from "@grpc/grpc-js";
import type { Transaction } from "hansa-client";

import { Applied, FailedItemSchema, HomeSchema, Level } from "../src/generated/hansa/v1/kv_pb.js";
import { connect, hang, oneNode, script, startNode, type Request } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const row = (text: string) =>
  ({ found: true, content: { case: "value", value: Buffer.from(text) }, etag: Buffer.from(`etag ${text}`) }) as const;
const identity = (it?: Request) => `${it?.requestId?.session}-${it?.requestId?.seq}`;
const succeed = (fields?: object) => (it: Request) => it.succeed(fields);
const interrupt = (it: Request) => it.break();
const lose = (it: Request) => it.reject("UNKNOWN_OUTCOME", { applied: Applied.MAYBE });

function abort(reason: string, ...items: MessageInitShape<typeof FailedItemSchema>[]) {
  const failedItems = items.map((it) => create(FailedItemSchema, it));
  return (it: Request) => it.reject(reason, { code: status.ABORTED, failedItems });
}

describe("transact", TIMEOUT, () => {
  test("an interrupted commit keeps its request ID, and its replay has no rows", async (t) => {
    const nodes = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const requests = script(nodes, interrupt, lose, succeed({ replayed: true }), succeed({ replayed: true }));
    const builder = (await connect(t, nodes)).transact().add("k", "a", 1).read("k", "b");
    const done = await builder.commit({ repeat: (await failure(builder.commit())).unfinished });
    const { unfinished } = await failure(Promise.resolve().then(() => done.written(0)));
    await builder.commit({ repeat: unfinished });
    assert.ok(done.replayed && requests[0]?.requestId && nodes.every((it) => it.requests.length > 0));
    assert.equal(new Set(requests.map(identity)).size, 1);
    assert.throws(() => done.written(0), { reason: "REPLAYED", applied: "maybe" });
    assert.throws(() => done.row(1), { reason: "REPLAYED", applied: "maybe" });
  });

  test("a read-only transaction has no request ID, and returns only the requested rows", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = succeed({ rows: [{}, {}] });
    const done = await client.transact().item({ keyspace: "k", key: "a", ifFound: true }).read("k", "b").commit();
    assert.deepEqual([node.requests[0]?.requestId, done.row(1).found], [undefined, false]);
    assert.throws(() => done.row(0), { reason: "INVALID", description: /^the result has no item 0 with `read`/ });
  });

  test("only a recorded failure resolves an unknown outcome", async (t) => {
    const [client, node] = await oneNode(t);
    for (const reason of ["CONDITION_FAILED", "OVERFLOW", "CONTENDED"]) {
      script([node], interrupt, abort(reason, { current: row("secret") }));
      const applied = reason === "CONTENDED" ? "maybe" : "no";
      const error = await failure(client.transact().add("k", "a", 1).commit(), { applied });
      assert.doesNotMatch(inspect(error) + JSON.stringify(error), /failedItems/);
    }
  });

  test("a locked row is not a failed condition, and an unknown request is not served", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.reject("CONTENDED");
    await failure(client.cas("k", "a", "v", { ifAbsent: true }), { kind: "unavailable", temporary: true });
    node.handle = (it) => it.reject("CONTENDED", { applied: Applied.MAYBE });
    await failure(client.transact().delete("k", "a").commit(), { kind: "indeterminate" });
    node.handle = (it) => it.reject("INVALID", { field: "body" });
    await failure(client.transact().delete("k", "a").commit(), { reason: "NOT_SERVED", applied: "no" });
  });

  test("the residency of every item decides the region", async (t) => {
    const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    east.hello.homes = [create(HomeSchema, { keyspace: "r", regions: ["west"] })];
    west.handle = succeed({ written: [{}, {}] });
    await (await connect(t, [east, west])).transact().delete("k", "a").delete("r", "a").commit();
    assert.deepEqual([east.requests.length, west.requests.length], [0, 1]);
    west.handle = abort("RESIDENCY");
    await failure((await connect(t, [west])).transact().delete("k", "a").delete("r", "a").commit(), { attempts: 1 });
  });

  test("mistakes fail before anything is sent", async (t) => {
    const [client, node] = await oneNode(t);
    const item = { keyspace: "k", key: "a", put: "v" };
    for (const name of ["ifFound", "ifAbsent", "ifEtag", "ifValue", "ifAtLeast", "put", "ifEtga", "ttl"]) {
      for (const value of [undefined, null, false]) {
        assert.throws(() => client.transact().item({ ...item, [name]: value }), { reason: "INVALID", field: name });
      }
    }
    const ended = await client.transaction((tx) => tx);
    for (const mistake of [
      async () => await client.transact().item(item),
      async () => client.transact(...([[item]] as unknown as [])).commit(),
      async () =>
        client
          .transact()
          .put("k", "a", "v", { ifAbsent: true } as object)
          .commit(),
      async () =>
        client
          .transact()
          .item(item)
          .commit({ level: "eventual" } as object),
      async () => client.transact().items(Array(1000).fill(item)).commit(),
      async () => client.transaction(hang, { timeout: 1 } as object),
      async () => client.transaction((tx) => Array.from({ length: 101 }, (_, it) => tx.delete("k", `${it}`))),
      async () => client.transaction(hang, { level: "session" } as object),
      async () => ended.get("k", "a"),
      async () => ended.put("k", "a", "v"),
    ]) {
      await failure(mistake(), { reason: "INVALID", applied: "no" });
    }
    assert.equal(node.requests.length, 0);
  });
});

describe("transaction", TIMEOUT, () => {
  test("a function reports its runs, and stays with the node of a conflict", async (t) => {
    const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const client = await connect(t, [east, west]);
    script([east], succeed(), (it) => it.reject("NOT_HERE"));
    // Without failed items, the next run must read the row again.
    script([west], abort("CONDITION_FAILED"), succeed(row("1")), succeed({ written: [{}] }));
    await client.transaction(async (tx) => {
      if (!(await tx.get("k", "a"))) await sleep(110);
      tx.put("k", "a", "v");
    });
    assert.equal(west.requests[1]?.body.value.options?.level, Level.STRONG);
    await client.transaction((tx) => tx.get("k", "a"));
    const [first, second, other] = [west.requests[0], west.requests[2], east.requests[3]].map((it) =>
      it?.body.case === "transact" ? it.body.value.function : undefined,
    );
    assert.ok(first && second && other);
    assert.deepEqual([first.earlierRuns, second.earlierRuns, other.earlierRuns], [0, 1, 0]);
    assert.ok(first.runMs >= 100 && first.id === second.id && first.id !== other.id);
  });

  test("a rerun uses the values of the error and a new request ID", async (t) => {
    const [client, node] = await oneNode(t);
    const requests = script(
      [node],
      ...["1", "2", "3"].map((it) => succeed(row(it))),
      abort("CONDITION_FAILED", { index: 0, current: row("4") }, { index: 2 }),
      succeed(row("5")),
      succeed({ written: [{}, {}, {}] }),
    );
    const result = await client.transaction(async (tx) => {
      let text = "";
      for (const key of "abca") text += await tx.get("k", key);
      tx.put("k", "a", text);
      return text;
    });
    assert.equal(result, "4254");
    const [local, , , first, strong, second] = requests;
    assert.deepEqual(
      [local, strong].map((it) => it?.body.value.options?.level),
      [Level.EVENTUAL, Level.STRONG],
    );
    assert.notEqual(identity(first), identity(second));
    assert.ok(second?.body.case === "transact");
    const etags = second.body.value.items.map((it) => Buffer.from(it.expect.value as Uint8Array).toString());
    assert.deepEqual(etags, ["etag 4", "etag 2", "etag 5"]);
  });

  test("an error of the handle fails the transaction, even if it is caught", async (t) => {
    const [client, node] = await oneNode(t);
    const mistakes: [(tx: Transaction) => unknown, string | undefined][] = [
      [(tx) => Array.from({ length: 150 }, (_, it) => tx.put("k", `${it}`, "v")), "items"],
      [(tx) => tx.put("k", "b", "v", { ttlMs: 0 }), "ttlMs"],
      [(tx) => tx.delete("k", null as never), "key"],
      [(tx) => tx.get("k", null as never), "key"],
      // This write comes after the function has returned.
      [(tx) => void process.nextTick(() => assert.throws(() => tx.put("k", "b", "v"))), undefined],
    ];
    for (const [mistake, field] of mistakes) {
      const call = client.transaction(async (tx) => {
        tx.put("k", "a", "v");
        await Promise.resolve(tx).then(mistake).catch(hang);
      });
      await failure(call, { reason: "INVALID", applied: "no", field });
    }
    assert.equal(node.requests.length, 0);
  });

  test("a caught error of a read counts only if the other reads are current", async (t) => {
    const [client, node] = await oneNode(t);
    const work = async (tx: Transaction) => {
      tx.put("k", "c", "v");
      if (!(await tx.get("k", "a"))) await tx.get("mars", "b").catch(hang);
    };
    const unknown = (it: Request) => it.reject("UNKNOWN_KEYSPACE", { code: status.NOT_FOUND });
    const changes = (it?: Request) => it?.body.case === "transact" && it.body.value.items.map((it) => it.change.case);
    const current = script([node], succeed(), unknown, succeed());
    await failure(client.transaction(work), { reason: "UNKNOWN_KEYSPACE", keyspace: "mars" });
    assert.deepEqual(changes(current[2]), [undefined]);
    const conflict = abort("CONDITION_FAILED", { current: row("1") });
    const stale = script([node], succeed(), unknown, conflict, succeed({ written: [{}, {}] }));
    await client.transaction(work);
    assert.deepEqual(changes(stale[3]), ["put", undefined]);
  });

  test("an error names the keyspace of its item", async (t) => {
    const [client, node] = await oneNode(t);
    for (const [field, indexes, expected] of [
      ["items[1].key", [], { keyspace: "stock", field: "key" }],
      ["items[1]", [], { keyspace: "stock", field: undefined }],
      ["", [1], { keyspace: "stock" }],
      ["items[10]", [], { keyspace: undefined, field: "items[10]" }],
      ["", [], { keyspace: undefined }],
    ] as const) {
      const message = `${field || "items[1]"}: the key \`items[0]\` is wrong`;
      const added = expected.keyspace ? "; items[1] is a row in keyspace `stock`" : "";
      const failedItems = indexes.map((index) => create(FailedItemSchema, { index }));
      node.handle = (it) => it.reject("WRONG_TYPE", { code: status.INVALID_ARGUMENT, field, message, failedItems });
      const call = client.transaction((tx) => ["k", "stock"].forEach((it) => tx.delete(it, "a")));
      await failure(call, { ...expected, description: message + added });
    }
  });

  test("an unknown outcome does not rerun the function", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = lose;
    const call = client.transaction((tx) => tx.put("k", "a", "v"));
    await failure(call, { applied: "maybe", call: "transaction", unfinished: undefined });
    assert.equal(node.requests.length, 1);
  });

  test("errors do not recommend a request ID or another level", async (t) => {
    const [client, node] = await oneNode(t);
    const message = "retry with the same request ID, or use level eventual";
    const reject = (applied: Applied) => (it: Request) => it.reject("DEADLINE_EXCEEDED", { applied, message });
    script([node], reject(Applied.MAYBE), interrupt, reject(Applied.NO), reject(Applied.NO));
    const put = (tx: Transaction) => tx.put("k", "a", "v");
    for (const work of [put, put, (tx: Transaction) => tx.get("k", "a")]) {
      const error = await failure(client.transaction<unknown>(work));
      assert.match(error.message, work === put ? /may have committed: read its rows/ : /a read of the function/);
      assert.doesNotMatch(inspect(error), /request ID|eventual/);
    }
  });

  for (const reason of ["DEADLINE_EXCEEDED", "CANCELLED", "CLIENT_CLOSED"]) {
    test(`a function that never settles ends with ${reason}, and commits nothing`, async (t) => {
      const [client, node] = await oneNode(t);
      const [controller, handles] = [new AbortController(), [] as Transaction[]];
      const work = (tx: Transaction) => {
        tx.put("k", "a", "v");
        handles.push(tx);
        return new Promise(hang);
      };
      const options = reason === "DEADLINE_EXCEEDED" ? { deadlineMs: 20 } : { signal: controller.signal };
      const failed = failure(client.transaction(work, options), { reason, applied: "no", call: "transaction" });
      if (reason === "CANCELLED") controller.abort();
      if (reason === "CLIENT_CLOSED") await client.close();
      await failed;
      assert.throws(() => handles[0]?.put("k", "b", "v"), { reason: "INVALID" });
      assert.deepEqual([handles.length, node.requests.length], [1, 0]);
    });
  }

  test("a function stops waiting for its session after one fallback", async (t) => {
    const [client, node] = await oneNode(t);
    const meet = (wish: number) => (it: Request) => it.succeed({}, { receipt: { wish } });
    script([node], meet(0), meet(1), succeed(), abort("SESSION_UNAVAILABLE"));
    const work = (tx: Transaction) => Promise.all(["a", "b", "c"].map((it) => tx.get("k", it)));
    const call = client.session().transaction(work, { deadlineMs: 60_000 });
    await failure(call, { reason: "SESSION_UNAVAILABLE", applied: "no" });
    const reads = node.requests.slice(0, 3).map((it) => it.body.value.options);
    assert.deepEqual(
      reads.map((it) => it?.level),
      [Level.SLA, Level.SLA, Level.EVENTUAL],
    );
    const [session, eventual] = reads[0]?.wishes ?? [];
    assert.deepEqual([session?.level, eventual?.level], [Level.SESSION, Level.EVENTUAL]);
    assert.ok(session && session.withinMs > 0 && session.withinMs <= 30_000);
  });

  test("a timeout after a conflict is contention, and hides an error from unvalidated reads", async (t) => {
    const [client, node] = await oneNode(t);
    const conflict = abort("CONDITION_FAILED", { current: row("1") });
    script([node], abort("ACCESS_DENIED"), succeed(), conflict, abort("DEADLINE_EXCEEDED"));
    const cause = new Error("sold out");
    const call = client.transaction((tx) => tx.get("k", "a").then(() => Promise.reject(cause)));
    await failure(call, { reason: "CONTENDED", temporary: true, cause });
  });

  test("a function that is cancelled, or does not await a read, commits nothing", async (t) => {
    const [client, node] = await oneNode(t);
    node.answersReads = true;
    const hasty = client.transaction((tx) => {
      tx.put("k", "a", "v");
      tx.get("k", "b").catch(hang);
    });
    await failure(hasty, { reason: "INVALID" });
    const cancelled = client.transaction(() => assert.fail("the function ran"), { signal: AbortSignal.abort() });
    await failure(cancelled, { reason: "CANCELLED", applied: "no" });
    assert.equal(node.requests.length, 0);
  });
});
