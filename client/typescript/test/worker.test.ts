// `run`, `extend` and the warnings of a consumer, against a node that the test controls.

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { RetryAfter, type Handler } from "hansa-client";

import { ChangeKind, type AckRequest } from "../src/generated/hansa/v1/kv_pb.js";
import { oneNode, type Request } from "./fake.js";
import { eventually, failure, TIMEOUT } from "./support.js";

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** Starts a node that records acknowledgments, and keeps each pull open until the test answers it. */
async function setUp(t: TestContext, answerWithinMs?: number) {
  const [client, node] = await oneNode(t);
  const consumer = client.consumer("k", "c", { answerWithinMs });
  const stop = new AbortController();
  const open: Request[] = [];
  const world = {
    consumer,
    node,
    open,
    acks: [] as AckRequest[],
    warnings: [] as string[],
    started: [] as string[],
    onAck: (request: Request, ack: AckRequest) => request.succeed({ extended: ack.extensions.length }),
    sent: (field: "done" | "released") => world.acks.flatMap((it) => it[field]),
    nextPull: () => eventually(() => open.shift() ?? assert.fail("no pull")),
    /** Answers the next pull, and returns its `max`. */
    async deliver(...handles: string[]) {
      const pull = await world.nextPull();
      pull.succeed(deliveries(...handles));
      return pull.body.case === "pull" ? pull.body.value.max : 0;
    },
    /** Runs a worker whose handlers wait until the test finishes them. */
    run(concurrency: number, handler?: Handler) {
      const gates = new Map<string, () => void>();
      const wait: Handler = (it) => new Promise<void>((resolve) => gates.set(it.handle, resolve));
      const record: Handler = (it) => (world.started.push(it.handle), (handler ?? wait)(it));
      const ended = consumer.run(record, { concurrency, signal: stop.signal });
      const finish = async (handle: string) => (await eventually(() => gates.get(handle) ?? assert.fail(handle)))();
      return { ended, finish, stop: () => (stop.abort(), ended) };
    },
  };
  t.after(() => stop.abort());
  t.mock.method(process, "emitWarning", (text: string, { code }: { code: string }) => {
    world.warnings.push(`${code}: ${text}`);
  });
  node.handle = (request) => {
    if (request.body.case !== "ack") return void open.push(request);
    const ack = request.body.value;
    if (ack.cancelPull === 0n) return (world.acks.push(ack), world.onAck(request, ack));
    open.shift()?.succeed();
    request.succeed();
  };
  return world;
}

/** A handle's first letter is its key. `+` marks a second attempt, and `!` a third attempt that must run alone. */
function deliveries(...handles: string[]) {
  const change = (handle: string) => ({ kind: ChangeKind.PUT, key: Buffer.from(handle.slice(0, 1)) });
  const tries = (handle: string) => ({ attempt: 2 + "+!".indexOf(handle.slice(-1)), alone: handle.endsWith("!") });
  return { deliveries: handles.map((it) => ({ handle: it, ...tries(it), change: change(it) })) };
}

const becomes = (actual: () => unknown, expected: unknown) => eventually(() => assert.deepEqual(actual(), expected));

describe("run", TIMEOUT, () => {
  test("it pulls for the free handlers at first, and more when they are fast", async (t) => {
    const world = await setUp(t);
    const worker = world.run(3, () => {});
    assert.equal(await world.deliver("a", "b", "c"), 3);
    const max = await world.deliver();
    assert.ok(max > 3 && max <= 103, `${max}`);
    await worker.stop();
    assert.deepEqual(world.sent("done"), ["a", "b", "c"]);
  });

  test("results collect while an acknowledgment is in flight, and a stop sends them", async (t) => {
    const world = await setUp(t);
    const held: Request[] = [];
    world.onAck = (it) => void held.push(it);
    const worker = world.run(3);
    await world.deliver("a", "b", "c");
    await worker.finish("a");
    await becomes(() => held.length, 1);
    await Promise.all([worker.finish("b"), worker.finish("c")]);
    const stopped = worker.stop();
    world.onAck = (it) => it.succeed();
    held[0]?.succeed();
    await stopped;
    assert.deepEqual(
      world.acks.map((it) => it.done),
      [["a"], ["b", "c"]],
    );
  });

  test("a failure is logged, and acknowledged with its text and delay", async (t) => {
    const world = await setUp(t);
    const errors = [new Error("broken"), new RetryAfter(2500, "busy"), Object.create(null), "x".repeat(5000)];
    const worker = world.run(1, () => Promise.reject(errors.shift()));
    await world.deliver("a", "b", "c", "d");
    await becomes(() => world.started.length, 4);
    await worker.stop();
    assert.deepEqual(
      world.acks.flatMap((it) => it.failed).map((it) => [it.why, it.afterMs]),
      [
        ["broken", undefined],
        ["busy", 2500],
        ["[Object: null prototype] {}", undefined],
        ["x".repeat(1024), undefined],
      ],
    );
    assert.match(world.warnings[0] ?? "", /^HANSA_HANDLER_FAILED: consumer `c`.*broken/);
  });

  test("a hung worker releases its unstarted changes, and does not extend the running one", async (t) => {
    const world = await setUp(t, 2000);
    const worker = world.run(1);
    await world.deliver("a", "b");
    await becomes(() => world.sent("released"), ["b"]);
    await worker.finish("a");
    await worker.stop();
    assert.deepEqual([world.started, world.acks.flatMap((it) => it.extensions)], [["a"], []]);
  });

  test("after a handler has blocked the event loop, expired changes are released and not started", async (t) => {
    const world = await setUp(t, 1000);
    const worker = world.run(2, () => block(1100));
    await world.deliver("a", "b");
    await becomes(() => world.sent("released"), ["b"]);
    await worker.stop();
    assert.deepEqual(world.started, ["a"]);
    assert.match(world.warnings.join(), /^HANSA_LATE_ACK: consumer `c`.* 1 acknowledgment/);
  });

  test("the result of a blocking handler reaches the node before the next handler starts", async (t) => {
    const world = await setUp(t);
    const acknowledged: string[][] = [];
    const worker = world.run(2, () => (acknowledged.push(world.sent("done")), block(300)));
    await world.deliver("a", "b");
    await becomes(() => world.sent("done"), ["a", "b"]);
    await worker.stop();
    assert.deepEqual(acknowledged, [[], ["a"]]);
  });

  test("a reply that a blocked event loop has left unread counts as old", async (t) => {
    const world = await setUp(t, 1000);
    const worker = world.run(1);
    await world.deliver("a");
    block(1100);
    await becomes(() => world.sent("released"), ["a"]);
    await worker.stop();
    assert.deepEqual(world.started, []);
  });

  test("a change gets back the time for which it has waited, unless its handler has extended it", async (t) => {
    const world = await setUp(t, 4000);
    const extensions = () => world.acks.flatMap((it) => it.extensions);
    const worker = world.run(2, async (delivery) => {
      if ("ab".includes(delivery.handle)) return sleep(200);
      if (delivery.handle === "c") await world.consumer.extend([delivery], 60_000);
      await eventually(() => assert.ok(extensions().some((it) => it.handle === "d")));
    });
    await world.deliver("a", "b", "c", "d");
    await becomes(() => world.sent("done").length, 4);
    await worker.stop();
    assert.deepEqual(
      extensions().map((it) => it.handle),
      ["c", "d"],
    );
    assert.ok(extensions().every((it) => (it.handle === "c" ? it.answerMs === 60_000 : it.answerMs <= 4000)));
  });

  test("a lone change waits for the other handlers and their results, and nothing is pulled meanwhile", async (t) => {
    const world = await setUp(t);
    const held: Request[] = [];
    world.onAck = (it) => void held.push(it);
    const worker = world.run(4);
    await world.deliver("a");
    await world.deliver("b!");
    await worker.finish("a");
    await becomes(() => held.length, 1);
    assert.deepEqual(world.started, ["a"]);
    world.onAck = (it) => it.succeed();
    held[0]?.succeed();
    await becomes(() => world.started, ["a", "b!"]);
    assert.deepEqual(world.open, []);
    await worker.finish("b!");
    await world.deliver();
    await worker.stop();
  });

  test("an overdue handler fails a lone change of its key, and does not hold back one of another key", async (t) => {
    const world = await setUp(t, 1000);
    const worker = world.run(2);
    await world.deliver("a");
    await world.deliver("a!");
    const failed = () => world.acks.flatMap((it) => it.failed).map((it) => [it.handle, it.why]);
    await becomes(failed, [["a!", "an earlier attempt of the change is still running"]]);
    assert.deepEqual(world.sent("released"), []);
    // The node offers a released change again.
    await eventually(async () => {
      if (world.open.length > 0) await world.deliver("b!");
      assert.deepEqual(world.started, ["a", "b!"]);
    });
    const stopped = worker.stop();
    await Promise.all([worker.finish("a"), worker.finish("b!"), stopped]);
  });

  test("a hung handler causes one warning, and fails its retry but not its key's next change", async (t) => {
    const world = await setUp(t, 1000);
    const worker = world.run(2);
    await world.deliver("a");
    await becomes(() => world.warnings.length, 1);
    await world.deliver("a+");
    await becomes(() => world.acks.flatMap((it) => it.failed).map((it) => it.handle), ["a+"]);
    await world.deliver("a2");
    await becomes(() => world.sent("released"), ["a2"]);
    assert.equal(world.warnings.length, 1);
    assert.match(world.warnings.join(), /^HANSA_HANDLER_OVERDUE: consumer `c`.* 1 handler/);
    await Promise.all([worker.finish("a"), worker.stop()]);
  });

  test("temporary errors are retried, and a permanent error ends the worker after its handlers", async (t) => {
    const world = await setUp(t);
    const worker = world.run(2);
    world.onAck = (it) => (world.acks.length === 1 ? it.reject("QUORUM_UNREACHABLE") : it.succeed());
    await world.deliver("a", "b");
    await worker.finish("a");
    await becomes(() => world.sent("done"), ["a", "a"]);
    assert.match(world.warnings.join(), /^HANSA_RETRYING/);
    (await world.nextPull()).reject("UNKNOWN_CONSUMER", { code: 5 });
    await worker.finish("b");
    await failure(worker.ended, { reason: "UNKNOWN_CONSUMER", call: "run" });
    assert.deepEqual(world.sent("done"), ["a", "a", "b"]);
  });

  test("a stop ends the worker although its node is gone", async (t) => {
    const world = await setUp(t);
    const worker = world.run(1);
    await world.deliver("a");
    await becomes(() => world.started, ["a"]);
    world.node.stop();
    await worker.finish("a");
    await worker.stop();
    assert.match(world.warnings.join(), /HANSA_UNSENT_ACK/);
  });

  test("wrong arguments are rejected", async (t) => {
    const { consumer, node } = await setUp(t);
    await failure(consumer.run({} as Handler), { field: "handler" });
    for (const concurrency of [0, 1.5, NaN])
      await failure(
        consumer.run(() => {}, { concurrency }),
        { field: "concurrency" },
      );
    await failure(
      consumer.run(() => {}, { signal: new AbortController() as never }),
      { field: "signal" },
    );
    await failure(consumer.extend([], 999), { field: "answerWithinMs", call: "extend" });
    assert.throws(() => new RetryAfter(-1), { reason: "INVALID" });
    assert.deepEqual(node.requests, []);
  });
});

describe("the loop over batches", TIMEOUT, () => {
  test("`extend` returns the lost deliveries", async (t) => {
    const world = await setUp(t);
    const [pulled] = await Promise.all([world.consumer.pull(), world.deliver("a", "b")]);
    world.onAck = (it) => it.succeed({ extended: 1, lost: ["b"] });
    assert.deepEqual(await world.consumer.extend(pulled, 5000), [pulled[1]]);
  });

  test("lost acknowledgments cause one warning", async (t) => {
    const world = await setUp(t);
    const [pulled] = await Promise.all([world.consumer.pull(), world.deliver("a", "b")]);
    await world.consumer.ack(pulled);
    assert.equal(world.warnings.length, 0);
    world.onAck = (it) => it.succeed({ lost: ["a", "b"] });
    for (let i = 0; i < 3; i++) assert.deepEqual(await world.consumer.ack(pulled), pulled);
    assert.equal(world.warnings.length, 1);
    assert.match(world.warnings.join(), /^HANSA_LATE_ACK: consumer `c`.* 2 change.*`extend`/);
  });
});
