// Recovery from the clock value of a node with a fast clock, against nodes whose replies the tests control.

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";

import type { Client } from "hansa-client";

import { Applied } from "../src/generated/hansa/v1/kv_pb.js";
import { HLC, oneNode, script, type FakeNode, type Request } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const MS = 1n << 16n;
const AHEAD = HLC + 501n * MS;

const invalid = (serverHlc: bigint) => (it: Request) => it.reject("INVALID", { code: 3, serverHlc });

/** Returns a client that has seen one reply with a fast clock. */
async function misled(t: TestContext): Promise<[Client, FakeNode]> {
  const [client, node] = await oneNode(t);
  script([node], (it) => it.succeed({}, { serverHlc: AHEAD }));
  await client.get("k", "a");
  return [client, node];
}

describe("a fast clock", TIMEOUT, () => {
  for (const kind of ["client", "session"]) {
    test(`a ${kind} sends the write again with a new ID and the node's clock`, async (t) => {
      const [client, node] = await misled(t);
      const caller = kind === "session" ? client.session() : client;
      const write = () => Promise.all([caller, client, client].map((it) => it.increment("k", "a", 1)));
      await write();
      const old = new Set(node.requests.map((it) => it.requestId?.session));
      const requests = script([node], invalid(HLC));
      assert.equal((await caller.increment("k", "a", 1)).receipt.attempts, 2);
      await write();
      const [first, ...later] = requests.map((it) => it.requestId ?? assert.fail("no request ID"));
      assert.deepEqual([first?.issuedHlc, later.length], [AHEAD, 4]);
      for (const it of later) assert.deepEqual([it.issuedHlc, it.attempt, old.has(it.session)], [HLC, 0, false]);
    });
  }

  test("a write is sent again only once", async (t) => {
    const [client, node] = await misled(t);
    script([node], invalid(HLC), invalid(HLC - 1000n * MS));
    await failure(client.increment("k", "a", 1), { reason: "INVALID", applied: "no", attempts: 2 });
  });

  test("other rejections are final", async (t) => {
    const [client, node] = await misled(t);
    for (const reject of [
      invalid(HLC + MS),
      invalid(0n),
      (it: Request) => it.reject("BELOW_ZERO", { code: 9 }),
      (it: Request) => it.reject("INVALID", { code: 3, applied: Applied.MAYBE }),
    ]) {
      script([node], reject);
      await failure(client.increment("k", "a", 1), { attempts: 1 });
    }
  });

  test("a write that may have been applied keeps its ID", async (t) => {
    const [client, node] = await misled(t);
    const requests = script([node], (it) => it.break(), invalid(HLC), invalid(HLC));
    const { unfinished } = await failure(client.increment("k", "a", 1, { level: "strong" }), { applied: "maybe" });
    await failure(client.increment("k", "a", 1, { repeat: unfinished }), { applied: "maybe", unfinished });
    assert.deepEqual(
      requests.map((it) => it.requestId?.issuedHlc),
      [AHEAD, AHEAD, AHEAD],
    );
  });
});
