// The option `keepTtl`, `touch` and a function's view of expiries, against fake nodes.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { connect, oneNode, script, startNode } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const keepTtl = true;

describe("expiry", TIMEOUT, () => {
  test("every write sends keepTtl", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.reject("UNKNOWN_KEYSPACE");
    for (const write of [
      () => client.put("k", "a", "v", { keepTtl }),
      () => client.cas("k", "a", "v", { ifValue: "old", keepTtl }),
      () => client.atomic("k", "a", [{ put: "v" }], { keepTtl }),
      () => client.batchWrite("k", [{ key: "a", put: "v", keepTtl }]),
      () => client.transact().item({ keyspace: "k", key: "a", put: "v", keepTtl }).commit(),
      () => client.transact().add("k", "a", 1, { keepTtl }).commit(),
      () => client.transaction((tx) => tx.put("k", "a", "v", { keepTtl })),
    ]) {
      await failure(write(), { reason: "UNKNOWN_KEYSPACE" });
    }
    const writes = node.requests.map(({ body: { value } }) => ("items" in value ? value.items[0] : value));
    assert.deepEqual(
      writes.map((it) => it && "keepTtl" in it && it.keepTtl),
      Array<boolean>(7).fill(true),
    );
  });

  test("a function reads the expiry after its own writes", async (t) => {
    const node = await startNode(t, "east-1");
    const requests = script(
      [node],
      (it) => it.succeed({ found: true, etag: Buffer.from("e"), expiresAtMs: 7000n }),
      (it) => it.succeed({ written: [{}, {}, {}] }),
    );
    const client = await connect(t, [node]);
    const seen = await client.transaction(async (tx) => {
      tx.put("k", "a", "1", { ttlMs: 5000, keepTtl });
      tx.put("k", "b", "1", { ttlMs: 60_000 });
      tx.put("k", "b", "2", { keepTtl });
      tx.delete("k", "c");
      const before = await Promise.all(["a", "b", "c"].map((key) => tx.expiry("k", key)));
      tx.put("k", "c", "1", { keepTtl });
      return [...before, await tx.expiry("k", "c")];
    });
    assert.deepEqual(seen, [
      { kind: "at", at: new Date(7000) },
      { kind: "ttl", ttlMs: 60_000 },
      { kind: "absent" },
      { kind: "default" },
    ]);
    const commit = requests[1]?.body;
    assert.ok(commit?.case === "transact");
    const sent = commit.value.items.map((it) => `${it.expect.case} ${it.ifExpiresAtMs} ${it.keepTtl} ${it.ttlMs}`);
    assert.deepEqual(sent, ["etag 7000 true 5000", "undefined 0 false 60000", "undefined 0 false 0"]);
  });
});

test("`touch` sends its time to live and returns the expiry", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  node.handle = (it) => it.succeed({ found: true, expiresAtMs: 7000n });
  const { found, expiresAt } = await client.touch("k", "a", { ttlMs: 5000 });
  const [request] = node.requests;
  assert.ok(request?.body.case === "touch" && request.requestId);
  assert.deepEqual([request.body.value.ttlMs, found, expiresAt], [5000n, true, new Date(7000)]);
  await failure(client.touch("k", "a", { ttlMs: 0 }), { field: "ttlMs" });
  await failure(client.touch("k", "a", 5000 as never), { field: "options" });
});
