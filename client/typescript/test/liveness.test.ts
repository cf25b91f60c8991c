// Pauses of the client, and slow or dead links, against nodes whose replies the tests control.

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";

import { connect, oneNode, startNode } from "./fake.js";
import { Link } from "./proxy.js";
import { clocks, eventually, failure, TIMEOUT } from "./support.js";

const DEFAULT_KEEPALIVE = { keepaliveTimeoutMs: undefined };

/** Advances one clock by a minute. A suspended machine advances only the wall clock. */
function skip(t: TestContext, clock: { now(): number }): void {
  const now = clock.now.bind(clock);
  t.mock.method(clock, "now", () => now() + 60_000);
}

describe("pauses", TIMEOUT, () => {
  for (const [name, clock] of Object.entries({ wall: clocks.wallClock, monotonic: clocks.performance })) {
    test(`after a pause on the ${name} clock, a write finds a closed stream and reconnects`, async (t) => {
      const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
      const client = await connect(t, [east, west]);
      east.breaksAtPing = true;
      skip(t, clock);
      await client.increment("k", "a", 1);
      const sent = east.requests.map((it) => [east.streams.indexOf(it.stream), it.requestId?.attempt]);
      assert.deepEqual([sent, west.requests.length], [[[1, 0]], 0]);
    });
  }

  test("the first read after a pause finds a closed stream and stays at its node", async (t) => {
    const east = await startNode(t, "east-1");
    const client = await connect(t, [east, await startNode(t, "west-1")]);
    east.breaksAtPing = true;
    skip(t, clocks.wallClock);
    // This read is not hedged, so its route does not depend on the speed of the machine.
    await client.overlap("k", "a", "b");
    assert.deepEqual(
      east.requests.map((it) => east.streams.indexOf(it.stream)),
      [1],
    );
  });

  test("concurrent writes share one ping", async (t) => {
    const [client, node] = await oneNode(t);
    await client.get("k", "a");
    const before = node.pings;
    const pings = new Set<number>();
    node.handle = (it) => (pings.add(node.pings - before), it.succeed());
    skip(t, clocks.wallClock);
    await Promise.all(Array.from({ length: 20 }, () => client.increment("k", "a", 1)));
    // A ping from before the pause may have been in flight.
    assert.ok(
      [...pings].every((it) => it === 1 || it === 2),
      `pings: ${[...pings].join()}`,
    );
  });

  test("an unconfirmed write leaves a silent node only for a healthy one", async (t) => {
    const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const [client, alone] = [await connect(t, [east, west]), await connect(t, [east])];
    east.answersPings = false;
    skip(t, clocks.wallClock);
    const waiting = failure(alone.increment("k", "a", 1, { deadlineMs: 2000 }), {
      reason: "UNREACHABLE",
      applied: "no",
    });
    assert.equal((await client.increment("k", "a", 1)).receipt.servedIn, "west");
    await waiting;
    assert.equal(east.requests.length, 0);
  });

  test("a blocked event loop does not count as silence of the node", async (t) => {
    const node = await startNode(t, "east-1");
    const client = await connect(t, [node], DEFAULT_KEEPALIVE);
    node.handle = (it) => {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3500);
      setTimeout(() => {
        isSilent = client.endpoints()[0]?.silent;
        it.succeed();
      }, 100);
    };
    let isSilent;
    assert.equal((await client.increment("k", "a", 1)).receipt.attempts, 1);
    assert.deepEqual([isSilent, node.streams.length], [false, 1]);
  });
});

describe("links", { ...TIMEOUT, concurrency: true }, () => {
  async function linked(t: TestContext) {
    const node = await startNode(t, "east-1");
    const link = await Link.start(t, node.url);
    return { node, link, client: await connect(t, [], { ...DEFAULT_KEEPALIVE, endpoints: [link.url] }) };
  }

  test("a node is not silent while its reply arrives", async (t) => {
    const { node, link, client } = await linked(t);
    const large = { found: true, content: { case: "value", value: Buffer.alloc(1_000_000) } };
    node.handle = (it) => it.succeed(it.body.case === "get" ? large : {});
    link.bytesPerSecond = 250_000;
    let wasSilent = false;
    const watching = setInterval(() => (wasSilent ||= client.endpoints()[0]?.silent ?? false), 50);
    t.after(() => clearInterval(watching));
    assert.equal((await client.get("k", "a")).value?.length, 1_000_000);
    await client.put("k", "a", "v");
    assert.deepEqual([wasSilent, link.connections], [false, 1]);
    assert.deepEqual(node.streams[0]?.metadata.get("hansa-progress"), ["1"]);
    assert.deepEqual(node.streams[0]?.metadata.get("hansa-attempts"), ["numbered"]);
  });

  test("a dead connection is closed", async (t) => {
    const { link, client } = await linked(t);
    link.bytesPerSecond = 0;
    const error = await failure(client.clear("k", "a"));
    assert.match(error.description, /the node sent nothing for 3000 ms/);
    await eventually(() => assert.ok(link.connections > 1));
  });
});
