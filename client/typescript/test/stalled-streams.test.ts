// Change streams whose node answers but has fallen behind.

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";

import { connect, startNode } from "./fake.js";
import { clocks, TIMEOUT } from "./support.js";

/** Starts two nodes, of which `east-1` is behind. The cursors count the pages. */
async function start(t: TestContext, level: "eventual" | "stable") {
  const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
  const behind = new Set(["east-1"]);
  for (const node of [east, west]) {
    node.handle = (request) => {
      const from = request.body.case === "changes" ? request.body.value.from : undefined;
      const cursor = String(from?.case === "cursor" ? Number(from.value) + 1 : 1);
      const isBehind = behind.has(node.hello.node);
      const receipt = { servedBy: node.hello.node, stalenessMs: isBehind ? 9000n : 7n };
      request.succeed({ cursor, waitsFor: isBehind ? ["north-1"] : [] }, { receipt });
    };
  }
  const client = await connect(t, [east, west]);
  const stream = client.changes("k", { level });
  const now = clocks.performance.now;
  let skippedMs = 0;
  t.mock.method(clocks.performance, "now", () => now() + skippedMs);
  /** Lets some seconds pass, and returns the node and the cursor of each of the next two pages. */
  const pagesAfter = async (seconds: number) => {
    skippedMs += seconds * 1000;
    return [await stream.next(), await stream.next()].map((it) => `${it.receipt.servedBy} ${it.cursor}`);
  };
  return { behind, west, pagesAfter };
}

describe("stalled streams", TIMEOUT, () => {
  for (const level of ["eventual", "stable"] as const) {
    test(`a stream at level ${level} leaves a node that is behind until it has caught up`, async (t) => {
      const { behind, pagesAfter } = await start(t, level);
      assert.deepEqual(await pagesAfter(10), ["east-1 1", "west-1 2"]);
      assert.deepEqual(await pagesAfter(60), ["west-1 3", "west-1 4"]);
      behind.clear();
      assert.deepEqual(await pagesAfter(60), ["west-1 5", "east-1 6"]);
    });
  }

  test("a stream stays if every node is behind", async (t) => {
    const { behind, west, pagesAfter } = await start(t, "eventual");
    behind.add("west-1");
    assert.deepEqual(await pagesAfter(10), ["east-1 1", "east-1 2"]);
    assert.equal(west.requests.length, 1);
  });
});
