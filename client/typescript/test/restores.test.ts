// Clients and watches that keep running while their keyspace or cluster is restored.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { oneNode, script, type Request } from "./fake.js";
import { clocks, eventually, failure, TIMEOUT } from "./support.js";

describe("restores", TIMEOUT, () => {
  test("a client moves only to a cluster that was restored from its own", async (t) => {
    const [client, node] = await oneNode(t);
    node.hello.clusterId = "new";
    script([node], (it) => it.break());
    await failure(client.get("k", "a"), { reason: "WRONG_ENDPOINT" });
    node.hello.predecessors = ["fake"];
    await eventually(() => client.get("k", "a"));
  });

  test("a watch waits for the restore of a lost keyspace, and then restarts", async (t) => {
    const [client, node] = await oneNode(t);
    script(
      [node],
      (it) => it.succeed({ cursor: "one" }),
      (it) => it.reject("WRONG_ENDPOINT", { code: 3 }),
      (it) => it.reject("UNKNOWN_KEYSPACE", { code: 5 }),
      (it) => it.reject("CURSOR_INVALID", { code: 3 }),
      ...Array.from({ length: 3 }, () => (it: Request) => it.reject("CURSOR_TOO_OLD", { code: 11 })),
    );
    const seen: unknown[] = [];
    for await (const page of client.watch("k", { onError: (it) => seen.push(it.reason) })) {
      if (seen.push(page.reset) > 1) break;
    }
    assert.deepEqual(seen, [false, "WRONG_ENDPOINT", "UNKNOWN_KEYSPACE", "CURSOR_INVALID", true]);
  });

  test("a watch ends without a sign of a loss, or if no restore comes", async (t) => {
    const [client, node] = await oneNode(t);
    const invalidCursor = (it: Request) => it.reject("CURSOR_INVALID", { code: 3 });
    script(
      [node],
      (it) => it.succeed({ cursor: "one" }),
      invalidCursor,
      (it) => it.reject("WRONG_ENDPOINT", { code: 3 }),
      invalidCursor,
    );
    const watch = client.watch("k");
    await watch.next();
    await failure(watch.next(), { reason: "CURSOR_INVALID", kind: "invalid" });

    await failure(watch.next(), { reason: "WRONG_ENDPOINT", kind: "unavailable" });
    const now = clocks.performance.now;
    t.mock.method(clocks.performance, "now", () => now() + 15 * 60_000);
    await failure(watch.next(), { reason: "CURSOR_INVALID", kind: "invalid" });
  });
});
