// Locks, against nodes whose replies the tests control.

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { inspect } from "node:util";

import { create } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import type { Client, Lock } from "hansa-client";

import { Applied, BatchRowSchema, Level } from "../src/generated/hansa/v1/kv_pb.js";
import { connect, hang, oneNode, received, script, startNode, type FakeNode, type Request } from "./fake.js";
import { clocks, eventually, failure, TIMEOUT } from "./support.js";

/** Returns a node at which every read finds nothing, and is not recorded. */
async function freeNode(t: TestContext): Promise<[Client, FakeNode]> {
  const node = await startNode(t, "east-1");
  node.answersReads = true;
  return [await connect(t, [node]), node];
}

describe("locks", TIMEOUT, () => {
  /** Longer than any test, so that only the test's own clock ends a lease. */
  const leaseMs = 3_600_000;
  const grant = (fence: bigint) => (it: Request) => it.succeed({}, { fence });
  const timeOut = (it: Request) => it.reject("DEADLINE_EXCEEDED", { applied: Applied.MAYBE });
  const conflict = (it: Request, value?: Uint8Array) => {
    const current = value && create(BatchRowSchema, { found: true, content: { case: "value", value } });
    it.reject("CONDITION_FAILED", { code: grpc.status.ABORTED, current });
  };
  const cas = (it?: Request) => (it?.body.case === "compareAndSet" ? it.body.value : assert.fail("expected a cas"));
  const isRelease = (it: Request, of: Request) =>
    cas(it).value === undefined && String(cas(it).expect.value) === String(cas(of).value);

  /** Returns a function that advances the SDK's clock, as a pause of the process would. */
  function clock(t: TestContext): (leases: number) => void {
    const now = clocks.performance.now;
    let aheadMs = 0;
    t.mock.method(clocks.performance, "now", () => now() + aheadMs);
    return (leases) => (aheadMs += leases * leaseMs);
  }

  /** Acquires a lock whose first renewal is due at once, because the reply took half of the lease. */
  async function acquireSlowly(t: TestContext) {
    const [client, node] = await freeNode(t);
    const advance = clock(t);
    node.handle = hang;
    const acquiring = client.lock("k", "a", { leaseMs, owner: "worker 1" });
    const first = await received(node, 0);
    advance(0.5);
    grant(7n)(first);
    return { node, advance, first, lock: await acquiring };
  }

  test("renewals extend the lease and keep the fence", async (t) => {
    const { node, advance, first, lock } = await acquireSlowly(t);
    assert.match(Buffer.from(cas(first).value ?? []).toString(), /^hansa-lock\/1 [0-9a-f]{32} worker 1$/);
    timeOut(await received(node, 1));
    const renewal = await received(node, 2);
    assert.deepEqual([cas(renewal).expect.value, cas(renewal).ttlMs], [cas(first).value, BigInt(leaseMs)]);
    advance(0.35);
    grant(8n)(renewal);
    const last = await received(node, 3);
    advance(0.35);
    assert.deepEqual([lock.held, lock.fence], [true, 7n]);
    conflict(last);
    await eventually(() => assert.ok(lock.signal.aborted && !lock.held));
  });

  test("a late renewal does not restore a lost lock", async (t) => {
    const { node, advance, lock } = await acquireSlowly(t);
    const renewal = await received(node, 1);
    advance(0.45);
    grant(8n)(renewal);
    await eventually(() => assert.ok(lock.signal.aborted));
    assert.ok(!lock.held);
  });

  test("an unconfirmed attempt is recognized by its value, and the lock is released after the work", async (t) => {
    const [client, node] = await freeNode(t);
    const requests = script([node], timeOut, (it) => conflict(it, cas(it).value), grant(8n));
    assert.equal(await client.withLock("k", "a", (lock) => lock.fence, { leaseMs }), 8n);
    assert.deepEqual(cas(requests[2]).expect.value, cas(requests[0]).value);
    assert.ok(isRelease(await received(node, 3), await received(node, 0)));
  });

  test("a lock that stays held reports its value, but does not log it", async (t) => {
    const [client, node] = await freeNode(t);
    node.handle = (it) => conflict(it, Buffer.from("other"));
    const error = await failure(client.lock("k", "a", { waitMs: 0 }), { reason: "CONDITION_FAILED" });
    assert.equal(error.current?.value?.toString(), "other");
    assert.doesNotMatch(inspect(error), /Buffer/);
  });

  test("a cancelled attempt and a reply without a fence are released", async (t) => {
    const [client, node] = await freeNode(t);
    script([node], hang);
    const cancel = new AbortController();
    const cancelled = failure(client.lock("k", "a", { signal: cancel.signal }), { reason: "CANCELLED" });
    const first = await received(node, 0);
    cancel.abort();
    await cancelled;
    assert.ok(isRelease(await received(node, 1), first));
    script([node], (it) => it.succeed({ etag: Buffer.of(1) }));
    await failure(client.lock("k", "a"), { reason: "NOT_SERVED" });
    assert.ok(isRelease(await received(node, 3), await received(node, 2)));
  });

  test("a reply without a version gets its fence from a renewal", async (t) => {
    const [client, node] = await freeNode(t);
    const isOwn = (it: Request) => conflict(it, cas(it).value);
    const requests = script([node], (it) => it.succeed(), isOwn, grant(8n));
    const lock = await client.lock("k", "a", { leaseMs });
    assert.deepEqual([lock.fence, cas(requests[2]).expect.value], [8n, cas(requests[0]).value]);
  });

  test("a waiter writes nothing while the lock is held", async (t) => {
    const [client, node] = await oneNode(t);
    const taken = (it: Request) => it.succeed({ found: true, content: { case: "value", value: Buffer.from("other") } });
    const free = (it: Request) => it.succeed();
    const steps = (requests: Request[]) =>
      requests.map(({ body }) => (body.case === "get" ? Level[body.value.options?.level ?? 0] : body.case));
    let requests = script([node], taken, taken, free, taken, free, free, grant(7n));
    assert.equal((await client.lock("k", "a", { leaseMs })).fence, 7n);
    assert.deepEqual(steps(requests), [
      "EVENTUAL",
      "EVENTUAL",
      "EVENTUAL",
      "STRONG",
      "EVENTUAL",
      "STRONG",
      "compareAndSet",
    ]);

    // A stale local value does not fail the last attempt.
    requests = script([node], taken, free, grant(8n));
    await client.lock("k", "a", { leaseMs, waitMs: 0 });
    assert.deepEqual(steps(requests), ["EVENTUAL", "STRONG", "compareAndSet"]);

    requests = script([node], (it) => it.reject("PERMISSION_DENIED", { code: 7 }), grant(9n));
    await client.lock("k", "a", { leaseMs });
    assert.deepEqual(steps(requests), ["EVENTUAL", "compareAndSet"]);

    requests = script([node], ...Array.from({ length: 100 }, () => taken));
    const expected = { reason: "CONDITION_FAILED", kind: "conflict", call: "lock", keyspace: "k", lock: "a" } as const;
    const error = await failure(client.lock("k", "a", { waitMs: 100 }), expected);
    assert.equal(error.current?.value?.toString(), "other");
    assert.deepEqual(
      steps(requests).filter((it) => it !== "EVENTUAL"),
      ["STRONG"],
    );
  });

  test("a waiter also reads first after an unknown outcome, and ignores its own value", async (t) => {
    const [client, node] = await oneNode(t);
    const found = (it: Request, value?: Uint8Array) => it.succeed({ found: true, content: { case: "value", value } });
    const free = (it: Request) => it.succeed();
    const taken = (it: Request) => found(it, Buffer.from("other"));
    const own = (it: Request) => found(it, cas(node.requests[1]).value);
    const rejectOwn = (it: Request) => conflict(it, cas(it).value);
    const requests = script([node], free, timeOut, taken, free, taken, own, own, rejectOwn, grant(8n));
    assert.equal((await client.lock("k", "a", { leaseMs })).fence, 8n);
    const steps = requests.map((it) =>
      it.body.case === "get" ? Level[it.body.value.options?.level ?? 0] : cas(it).expect.case,
    );
    assert.equal(
      steps.join(" "),
      "EVENTUAL expectAbsent EVENTUAL EVENTUAL STRONG EVENTUAL STRONG expectAbsent expectValue",
    );
  });

  test("a block that lost its lock ends with an error", async (t) => {
    const [client, node] = await freeNode(t);
    const advance = clock(t);
    const lost = { reason: "LOCK_LOST", kind: "conflict", applied: "maybe", keyspace: "k", lock: "report" } as const;
    const run = (work: (lock: Lock) => unknown) => client.withLock("k", "report", work, { leaseMs });
    node.handle = grant(7n);
    const error = await failure(
      run(() => advance(1)),
      { ...lost, call: "withLock" },
    );
    assert.match(error.message, /`withLock` of `report` in keyspace `k`/);
    await assert.rejects(
      run(() => (advance(1), assert.fail("the block's own error"))),
      /the block's own error/,
    );
    await run((lock) => (advance(1), lock.release()));

    script([node], grant(7n), (it) => conflict(it));
    await failure(
      run(() => {}),
      lost,
    );
    script([node], grant(7n), timeOut);
    assert.equal(await run(() => "done"), "done");
  });

  test("`await using` releases a lock, reports its loss, and closes a client", async (t) => {
    const [outer, node] = await freeNode(t);
    const requests = script([node], grant(7n), grant(8n), grant(9n), (it) => conflict(it));
    {
      await using client = outer;
      const block = async () => {
        await using lock = await client.lock("k", "a", { leaseMs });
        return JSON.stringify(lock);
      };
      assert.equal(await block(), '{"fence":"7","held":true}');
      assert.ok(requests[0] && requests[1] && isRelease(requests[1], requests[0]));
      await failure(block(), { reason: "LOCK_LOST", call: "lock" });
    }
    await failure(outer.get("k", "a"), { reason: "CLIENT_CLOSED" });
  });
});
