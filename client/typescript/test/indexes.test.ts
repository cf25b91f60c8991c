// Indexes and the positions of scans, against nodes whose replies the tests control.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";

import { HomeSchema } from "../src/generated/hansa/v1/kv_pb.js";
import { connect, oneNode, script, startNode, type Request } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const STATUS = { source: "/status", type: "string" } as const;

const text = (bytes: Uint8Array | undefined) => bytes && Buffer.from(bytes).toString("latin1");
const queryOf = (it: Request | undefined) => (it?.body.case === "queryIndex" ? it.body.value : assert.fail("no query"));

test("values are sent exactly", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  for (const [value, sent] of [
    ["open", "open"],
    ["", ""],
    [Buffer.of(255, 0), "\xff\0"],
    [0, "0"],
    [-0.1, "-0.1"],
    [10n ** 37n + 1n, `1${"0".repeat(36)}1`],
  ] as const) {
    const options = { order: [value, value], lt: value, startAfter: { key: "a", order: value } };
    await client.queryIndex("k", "i", value, options).toArray();
    const { match, order, range, startAfter } = queryOf(node.requests.pop());
    const values = [...match, ...order, range?.upper.value, ...(startAfter?.order ?? [])];
    assert.deepEqual(values.map(text), Array(5).fill(sent));
  }
});

test("invalid arguments are not sent", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  const rejects = (call: () => unknown) => failure((async () => call())(), { reason: "INVALID", applied: "no" });
  for (const value of [true, NaN, Infinity, 2 ** 53, null, [undefined], [["a"]], new Set(["a"]), {}] as never[]) {
    await rejects(() => client.queryIndex("k", "i", value));
    await rejects(() => client.queryIndex("k", "i", "a", { order: value }));
    await rejects(() => client.queryIndex("k", "i", "a", { lte: value }));
  }
  for (const call of [
    () => client.queryIndex("k", "i", undefined as never),
    () => client.queryIndex("k", "i", [], { match: ["open"] } as never),
    () => client.queryIndex("k", "i", [], { keyPrefix: "a" } as never),
    () => client.queryIndex("k", "i", [], { duplicate: true } as never),
    () => client.queryIndex("k", "i", [], { duplicates: "yes" } as never),
    () => client.createIndex("k", "i", { match: [STATUS] }, { unique: true } as never),
    () => client.createIndex("k", "i", { match: "/status" } as never),
    () => client.createIndex("k", "i", { match: ["/status"] } as never),
    () => client.createIndex("k", "i", { match: [STATUS], orderBy: [STATUS] } as never),
    () => client.createIndex("k", "i", { match: [STATUS] }, { keyPrefix: "a" } as never),
    () => client.dropIndex("k", undefined as never),
    () => client.scan("k", { slice: { index: 0, of: 0 } }),
    () => client.scan("k", { startAfter: "a" as never }),
    () => client.scan("k", { startAfter: { key: "" } }),
    () => client.scan("k", { start_after: { key: "a" } } as never),
  ]) {
    await rejects(call);
  }
  assert.deepEqual(node.requests, []);
});

test("a query leaves a building node and advances its session", TIMEOUT, async (t) => {
  const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
  const session = (await connect(t, [east, west])).session();
  east.handle = (it) => it.reject("INDEX_BUILDING");
  const first = { rows: [{ key: Buffer.from("b") }], nextPageToken: Buffer.from("next") };
  const requests = script([west], (it) => it.succeed(first, { sessionToken: Buffer.from("seen") }));
  const rows = await session.queryIndex("k", "i", "open", { startAfter: { key: "a" } }).toArray();
  assert.deepEqual(
    rows.map((it) => text(it.key)),
    ["b"],
  );
  const sent = requests
    .map(queryOf)
    .map((it) => [it.startAfter?.key, it.pageToken, it.options?.sessionToken].map(text));
  assert.deepEqual(sent, [
    ["a", "", ""],
    [undefined, "next", "seen"],
  ]);
});

test("a query goes only to regions that serve the keyspace", TIMEOUT, async (t) => {
  const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
  east.hello.homes = west.hello.homes = [
    { keyspace: "whole", regions: ["west"] },
    { keyspace: "parts", regions: ["west"] },
    { keyspace: "parts", prefix: Buffer.from("east/"), regions: ["east"] },
    { keyspace: "open", prefix: Buffer.from("west/"), regions: ["west"] },
  ].map((it) => create(HomeSchema, it));
  const client = await connect(t, [east, west]);
  await client.queryIndex("whole", "i", "ada").toArray();
  await client.queryIndex("parts", "i", "ada", { startAfter: { key: "west/ada" } }).toArray();
  await client.queryIndex("open", "i", ["ada", "west/ada"], { startAfter: { key: "bob" } }).toArray();
  await client.queryIndex("open", "i", [], { startAfter: { key: "bob", order: "west/ada" } }).toArray();
  for (const option of ["order", "prefix", "gte", "gt", "lte", "lt"]) {
    await client.queryIndex("open", "i", [], { [option]: "west/ada" }).toArray();
  }
  script([west], (it) => it.succeed());
  await client.scan("open", { keyPrefix: "west/ada", startAfter: { key: "bob" } }).toArray();
  // The page belongs to a part whose region must not get the value.
  script([west], (it) => it.reject("RESIDENCY", { regions: ["east"] }));
  const error = await failure(client.queryIndex("parts", "i", "ada").toArray(), { reason: "RESIDENCY" });
  assert.match(error.message, /must stay in west/);
  assert.equal(east.requests.length, 0);
  west.handle = (it) => it.reject("NOT_HERE");
  await client.queryIndex("parts", "i", []).toArray();
  east.handle = (it) => it.succeed();
  await client.scan("parts", { startAfter: { key: "east/ada" } }).toArray();
  assert.deepEqual(
    east.requests.map((it) => it.body.case),
    ["queryIndex", "scan"],
  );
});

test("NOT_UNIQUE is final and resolves an unknown outcome", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  script(
    [node],
    (it) => it.break(),
    (it) => it.reject("NOT_UNIQUE", { code: grpc.status.ALREADY_EXISTS }),
  );
  await failure(client.put("k", "a", "v"), { reason: "NOT_UNIQUE", kind: "invalid", applied: "no", attempts: 2 });
});

test("a listing has the state of a unique index", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  const spec = { unique: true, requireTypes: true };
  const sent = { spec, checking: true, waitingFor: ["west-1"], checkedRows: 7n, duplicates: 2n };
  node.handle = (it) => it.succeed({ indexes: [sent] });
  const states = (await client.listIndexes()).map((it) => [
    it.spec.unique,
    it.spec.requireJson,
    it.spec.requireTypes,
    it.checking,
    it.waitingFor,
    it.checkedRows,
    it.duplicates,
  ]);
  assert.deepEqual(states, [[true, false, true, true, ["west-1"], 7, 2]]);
});

test("a creation is repeated elsewhere after a broken connection", TIMEOUT, async (t) => {
  const nodes = [await startNode(t, "east-1"), await startNode(t, "west-1")];
  const client = await connect(t, nodes);
  const requests = script(
    nodes,
    (it) => it.break(),
    (it) => it.succeed({ changed: true }),
  );
  assert.equal(await client.createIndex("k", "i", { match: [STATUS] }), true);
  assert.deepEqual(
    nodes.map((it) => it.requests.length),
    [1, 1],
  );
  assert.ok(requests.every((it) => !it.requestId && !it.body.value.options?.level));
});

test("a creation sends its requirement", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  for (const [option, other] of [
    ["requireJson", "requireTypes"],
    ["requireTypes", "requireJson"],
  ] as const) {
    node.handle = (it) => it.succeed({ changed: true });
    assert.equal(await client.createIndex("k", "i", { match: [STATUS], unique: true, [option]: true }), true);
    const body = node.requests.at(-1)?.body;
    assert.ok(body?.case === "indexes" && body.value.action.case === "create");
    assert.deepEqual([body.value.action.value[option], body.value.action.value[other]], [true, false]);
  }
});

test("a verification adds up the pages of each node", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  const [key, sort] = [Buffer.from("ada"), Buffer.from("7")];
  const bob = { key: Buffer.from("bob"), sort: Buffer.from("8") };
  const wrong = { wrongType: 7n, wrongTypeKeys: Array(6).fill(bob.key), wrongTypeSorts: Array(6).fill(bob.sort) };
  const invalid = { invalidJson: 2n, invalidJsonKeys: [key], invalidJsonSorts: [sort] };
  const found = {
    duplicates: 4,
    invalidJson: 2,
    invalidJsonRows: [{ key, sort }],
    wrongType: 14,
    wrongTypeRows: Array(10).fill(bob),
  };
  const nothing = { duplicates: 0, invalidJson: 0, invalidJsonRows: [], wrongType: 0, wrongTypeRows: [] };
  const page = (verification: object, token: string) => (it: Request) =>
    it.succeed({ verification, nextPageToken: Buffer.from(token) });
  const requests = script(
    [node],
    page({ node: "east-1", rows: 2n, missing: 1n, ...invalid, ...wrong }, "1"),
    page({ node: "east-1", rows: 1n, entries: 3n, stale: 1n, duplicates: 4n, ...wrong }, "2"),
    page({ node: "west-1", error: "UNREACHABLE" }, ""),
  );
  assert.deepEqual(await client.verifyIndex("k", "i"), [
    { node: "east-1", region: "", rows: 3, missing: 1, entries: 3, stale: 1, ...found, error: undefined },
    { node: "west-1", region: "", rows: 0, missing: 0, entries: 0, stale: 0, ...nothing, error: "UNREACHABLE" },
  ]);
  assert.deepEqual(
    requests.map(({ body }) => body.case === "indexes" && text(body.value.pageToken)),
    ["", "1", "2"],
  );
});
