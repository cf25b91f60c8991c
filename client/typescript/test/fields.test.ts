// Reads that are limited to some fields, against a node whose replies the tests control.

import assert from "node:assert/strict";
import { test } from "node:test";

import type { Client, ProjectionOptions } from "hansa-client";

import { oneNode, script } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const CALLS: Record<string, (client: Client, options: ProjectionOptions) => Promise<unknown>> = {
  get: (client, options) => client.get("k", "a", options),
  getUnless: (client, options) => client.getUnless("k", "a", Buffer.from("e"), options),
  batchGet: (client, options) => client.batchGet("k", ["a"], options),
  query: async (client, options) => client.query("k", "a", options).toArray(),
  scan: async (client, options) => client.scan("k", options).toArray(),
  queryIndex: async (client, options) => client.queryIndex("k", "i", [], options).toArray(),
  fields: async (client, options) => client.fields("k", "a", options).toArray(),
  changes: async (client, options) => client.changes("k", options).next(),
  watch: async (client, options) => client.watch("k", options).next(),
  pull: async (client, options) => client.consumer("k", "c", options).pull(),
};

const TOWN = { receipt: { projection: { fields: ["town"] } } };

for (const [name, call] of Object.entries(CALLS)) {
  test(`fields never widen ${name}`, TIMEOUT, async (t) => {
    const [client, node] = await oneNode(t);
    for (const fields of [[], "", "town", null, [5], new Set(["town"])] as unknown[]) {
      const error = await failure(call(client, { fields } as ProjectionOptions));
      assert.deepEqual([error.reason, error.field], ["INVALID", "fields"]);
    }
    for (const option of ["feilds", "filds", "fieldss", "fielts"]) {
      const error = await failure(call(client, { [option]: ["town"] }));
      assert.deepEqual([error.reason, error.field], ["INVALID", option]);
    }
    assert.equal(node.requests.length, 0);

    node.handle = (it) => it.reject("UNKNOWN_KEYSPACE", { code: 5 });
    await failure(call(client, { fields: ["town"] }), { reason: "UNKNOWN_KEYSPACE" });
    assert.deepEqual(node.requests[0]?.body.value.options?.fields, ["town"]);
  });
}

test("a scan reports the projection and withheld rows", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  node.handle = (it) => it.succeed({ rows: [{ key: Buffer.from("a"), withheld: true }] }, TOWN);
  const { value: page } = await client
    .scan("k", { fields: ["town"] })
    .pages()
    .next();
  assert.deepEqual(page?.receipt.projection, ["town"]);
  assert.deepEqual([page?.items[0]?.value, page?.items[0]?.withheld], [undefined, true]);
});

test("a watch restarts when its projection changes", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  const requests = script([node], (it) => it.succeed({ cursor: "1" }, TOWN));
  const stream = client.watch("k");
  assert.equal((await stream.next()).reset, false);
  assert.equal((await stream.next()).reset, true);
  const starts = requests.map(({ body }) => body.case === "changes" && body.value.from.case);
  assert.deepEqual(starts, ["rows", "cursor", "rows"]);
});
