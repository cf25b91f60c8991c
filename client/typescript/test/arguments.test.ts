// Arguments, results and errors, against nodes whose replies the tests control.

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";

import { Client, jsonReplacer, type Pages } from "hansa-client";

import { ChangeKind, Level } from "../src/generated/hansa/v1/kv_pb.js";
import { oneNode, received } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

/** The SDK as JavaScript sees it. */
type Untyped = Record<string, (...args: unknown[]) => unknown>;

const call = async (target: object, name: string, ...args: unknown[]) => (target as Untyped)[name]?.(...args);

function warnings(t: TestContext): string[] {
  const texts: string[] = [];
  t.mock.method(process, "emitWarning", (text: string) => texts.push(text));
  return texts;
}

/** Each call with the arguments that precede its options. */
const CALLS: Record<string, unknown[]> = {
  get: ["k", "a"],
  getUnless: ["k", "a", "e"],
  contains: ["k", "a", "e"],
  batchGet: ["k", ["a"]],
  overlap: ["k", "a", "b"],
  scan: ["k"],
  query: ["k", "a"],
  queryIndex: ["k", "i", "a"],
  fields: ["k", "a"],
  members: ["k", "a"],
  partitionKeys: ["k"],
  put: ["k", "a", "v"],
  touch: ["k", "a"],
  delete: ["k", "a"],
  clear: ["k", "a"],
  cas: ["k", "a", "v"],
  increment: ["k", "a", 1],
  add: ["k", "a", "e"],
  remove: ["k", "a", "e"],
  turn: ["k", "a", true],
  atomic: ["k", "a", [{ put: "v" }]],
  batchWrite: ["k", [{ key: "a", put: "v" }]],
  lock: ["k", "a"],
  withLock: ["k", "a", () => {}],
  changes: ["k"],
  watch: ["k"],
  consumer: ["k", "c"],
  createConsumer: ["c", { keyspace: "k" }],
  rewindConsumer: ["c", "now"],
  retryConsumer: ["c"],
  deleteConsumer: ["c"],
  consumers: [],
};

const ROW_READS = ["get", "getUnless", "contains", "batchGet", "overlap"];

describe("options", TIMEOUT, () => {
  test("every call rejects a condition, bound, time to live or level that it must not ignore", async (t) => {
    const [client, node] = await oneNode(t);
    const [worker, stream] = [client.consumer("k", "c"), client.changes("k")];
    const calls: [object, string, unknown[]][] = [
      ...Object.entries(CALLS).map(([name, args]): [object, string, unknown[]] => [client, name, args]),
      [worker, "pull", []],
      [worker, "run", [() => {}]],
      [worker, "ack", [[], []]],
      [worker, "extend", [[], 1000]],
      [stream, "next", []],
      [client.session(), "export", []],
      [Client, "connect", []],
    ];
    for (const [target, name, args] of calls) {
      const invalid = { reason: "INVALID", applied: "no", call: name === "next" ? "changes" : name } as const;
      const ttls = ["ttl", "TTL_MS", "expiresIn"];
      const guarded = [...ttls, "if_absent", "IfAbsent", "ifExists", "startsWith", "$lt", "consistency"];
      const fields = target === Client ? [...ttls, "prefix", "consistency"] : guarded;
      for (const field of fields) {
        await failure(call(target, name, ...args, { [field]: 1 }), { ...invalid, field });
      }
      for (const options of ["ada", 5, null, ["a"], Buffer.from("ada"), new Map(), AbortSignal.abort(), () => {}]) {
        await failure(call(target, name, ...args, options), invalid);
      }
      if (target === client) await failure(call(target, name, ...args, {}, { ifAbsent: true }), invalid);
    }
    assert.deepEqual(node.requests, []);
  });

  test("the error names the call or option that does what was meant", async (t) => {
    const [client, node] = await oneNode(t);
    for (const [name, options, advice] of [
      ["put", { ifAbsent: true }, "`cas`"],
      ["put", { ttl: 60 }, "use `ttlMs`"],
      ["put", { keep_ttl: true }, "use `keepTtl`"],
      ["increment", { keepTtl: true }, "take `keepTtl`"],
      ["put", { ack_regions: 1 }, "use `ackRegions`"],
      ["put", { etag: "e" }, "`cas`"],
      ["put", { expiresAt: new Date() }, "use `ttlMs`"],
      ["clear", { limit: 1 }, "`query`"],
      ["put", Object.create({ ifEtag: "e" }) as object, "`cas`"],
      ["delete", { ifValue: "v" }, "`cas` with the value `null`"],
      ["delete", { element: "e" }, "`remove`"],
      ["cas", { ifAbsent: true, if_etag: "e" }, "use `ifEtag`"],
      ["cas", { ifAbsent: "true", ifValue: "v" }, "true or false"],
      ["clear", { lt: "2026" }, "`query`"],
      ["clear", { sortPrefix: "2025" }, "`query`"],
      ["clear", { sortKey: "a" }, "use `sort`"],
      ["increment", { ttlMs: 60_000 }, "on the keyspace"],
      ["scan", "ada", "`query(keyspace, key)`"],
      ["scan", { key: "a", sort: "s" }, "`sortPrefix`"],
      ["query", { keyPrefix: "a" }, "`scan`"],
      ["atomic", { ifAbsent: true }, "`conditions`"],
      ["atomic", { conditions: [{ value: "v", ifEtag: "e" }] }, "`ifEtag` of `atomic`"],
      ["lock", { ttlMs: 5000 }, "use `leaseMs`"],
      ["lock", { wait: 0 }, "use `waitMs`"],
      ["lock", { level: "eventual" }, "always uses level strong"],
      ["changes", { cursor: "c" }, "`from: { cursor }`"],
      ["changes", { slice: { index: 0 } }, "`of`"],
      ["watch", { from: "now" }, "use `changes`"],
      ["consumer", { keyPrefix: "a" }, "`createConsumer`"],
    ] as const) {
      const { description } = await failure(call(client, name, ...(CALLS[name] ?? []), options), { reason: "INVALID" });
      assert.ok(description.includes(advice), description);
    }
    for (const mistake of [
      call(client, "atomic", "k", "a", [{ put: "v", ifAbsent: true }]),
      call(client, "atomic", "k", "a", [{ put: "v", ttlMs: 5000 }]),
      call(client, "atomic", "k", "a", [{ delete: true, field: { type: "set", name: "n" } }]),
      call(client, "batchGet", "k", [{ key: "a", level: "strong" }]),
      call(client, "createConsumer", "c", { keyspace: "k", key: "a" }),
      call(client, "withLock", "k", "a", {}, undefined),
      call(client, "scan", { key: "a" }),
      ...[undefined, null, ""].map((key) => call(client, "query", "k", key)),
      call(client, "scan", "k", { key: null }),
      call(Client, "connect", { endpoints: [node.url], stay_in_region: true }),
    ].map((it) => failure(it, { reason: "INVALID", applied: "no" }))) {
      await mistake;
    }
    assert.deepEqual(node.requests, []);
  });

  test("an unknown option is an error, unless another call has it or it is part of a configuration", async (t) => {
    const [client, node] = await oneNode(t);
    const texts = warnings(t);
    for (const [name, option, advice] of [
      ["scan", "customer", "keyPrefix"],
      ["scan", "owner", "keyPrefix"],
      ["scan", "version", "`cas`"],
      ["scan", "kye", "use `key`"],
      ["clear", "srot", "use `sort`"],
      ["get", "levle", "use `level`"],
      ["put", "timeout", "use `deadlineMs`"],
    ] as const) {
      const error = await failure(call(client, name, ...(CALLS[name] ?? []), { [option]: "a" }), { field: option });
      assert.ok(error.description.includes(advice), error.description);
    }
    await failure(call(Client, "connect", { endpoints: node.url, stayInRegoin: true }), { field: "stayInRegoin" });
    for (const options of [{ pageSize: 1 }, { pageSize: 2 }, { keysOnly: undefined }]) {
      await call(client, "put", "k", "a", "v", options);
    }
    await call(client, "watch", "k", { from: "rows" });
    await using other = (await call(Client, "connect", { endpoints: node.url, version: 2 })) as Client;
    assert.equal(other.endpoints().length, 1);
    await call(client, "batchGet", "k", [{ key: "a", sort: "s", value: "v", etag: "e", expiresAt: new Date() }]);
    assert.deepEqual(texts, [
      "`put` does not have the option `pageSize`, and ignores it",
      "`connect` does not have the option `version`, and ignores it",
    ]);
    assert.equal(node.requests.length, 4);
  });

  test("an option whose absence widens nothing only warns", async (t) => {
    const [client, node] = await oneNode(t);
    const texts = warnings(t);
    node.handle = (it) => it.succeed({ rows: [{ key: Buffer.from("a"), expiresAtMs: 1n, element: Buffer.from("e") }] });
    const [row] = await client.scan("k").toArray();
    const writes = ["put", "delete", "clear", "increment", "add", "remove", "turn", "atomic"];
    const lists = ["scan", "query", "fields", "members", "partitionKeys", "changes", "watch"];
    for (const [names, options] of [
      [[...ROW_READS, ...lists, "delete", "clear"], { level: "strong", ttlMs: 60_000 }],
      [writes, { level: "strong", maxStalenessMs: 100, wishes: [] }],
      [ROW_READS, { keyPrefix: "a", limit: 5, lt: "b", ifAbsent: true }],
      [[...ROW_READS, ...writes], row],
      [["get", "put", "delete"], JSON.parse(JSON.stringify(row)) as object],
    ] as const) {
      for (const name of names) await call(client, name, ...(CALLS[name] ?? []), options);
    }
    for (const start of ["`get` does not have the option `ttlMs`", "`put` does not have the option `maxStalenessMs`"]) {
      assert.ok(
        texts.some((it) => it.startsWith(start)),
        start,
      );
    }
    assert.ok(texts.includes("`put` does not have the option `etag`, and ignores it"));
    await failure(call(client, "put", "k", "a", "v", { ...row, ifAbsent: true }), { field: "ifAbsent" });
  });
});

describe("missing values", TIMEOUT, () => {
  const INVALID = { reason: "INVALID", applied: "no" } as const;
  const bounds = ["gte", "gt", "lte", "lt"];
  const filter = ["key", "keyPrefix", "sortPrefix", "slice", "fields"];
  const NARROWING: Record<string, string[]> = {
    get: ["fields"],
    getUnless: ["fields"],
    batchGet: ["fields"],
    overlap: ["atLeast"],
    scan: [...filter, ...bounds],
    query: ["sortPrefix", "fields", ...bounds],
    queryIndex: ["order", "prefix", "duplicates", "fields", ...bounds],
    fields: ["fields", ...bounds],
    members: bounds,
    partitionKeys: ["keyPrefix"],
    changes: filter,
    watch: filter,
    consumer: ["fields"],
    atomic: ["ifEtag", "conditions"],
    // The other options of these calls do not exist, so any value would be an error too.
    put: ["ifAbsent", "ifEtag"],
    delete: ["context", "ifValue"],
    clear: ["sort", "field", "sortPrefix", "lt"],
  };
  const EMPTY = ["", Buffer.of(), new Uint8Array(), { type: "Buffer", data: [] }];

  test("an option that narrows a call must have a value", async (t) => {
    const [client, node] = await oneNode(t);
    for (const [name, options] of Object.entries(NARROWING)) {
      for (const field of options) {
        for (const value of [undefined, null, ...(/^(key|gte?)$|prefix$/i.test(field) ? EMPTY : [])]) {
          await failure(call(client, name, ...(CALLS[name] ?? []), { [field]: value }), { ...INVALID, field });
        }
      }
    }
    assert.deepEqual(node.requests, []);
  });

  test("another restriction does not excuse a missing one", async (t) => {
    const [client, node] = await oneNode(t);
    const conditions = [{ absent: true }];
    await failure(call(client, "scan", "k", { key: undefined, keyPrefix: "a" }), { field: "key" });
    await failure(call(client, "clear", "k", "a", { sort: "s", field: undefined }), { field: "field" });
    await failure(call(client, "atomic", "k", "a", [{ put: "v" }], { conditions, ifEtag: undefined }), INVALID);
    assert.deepEqual(node.requests, []);
  });

  test("an argument or a definition must have a value", async (t) => {
    const [client, node] = await oneNode(t);
    const match = [{ source: "/a", type: "string" }];
    for (const missing of [undefined, null, ""]) {
      const mistakes: [string, ...unknown[]][] = [
        ["query", "k", missing],
        ["fields", "k", missing],
        ["members", "k", missing],
        ["clear", "k", missing],
        ["scan", "k", missing],
        ["partitionKeys", "k", missing],
        ["changes", "k", missing],
        ["watch", "k", missing],
        ["changes", "k", { from: { cursor: missing } }],
        ["listIndexes", missing],
        ["listIndexes", missing, {}],
        ["createConsumer", "c", { keyspace: "k", keyPrefix: missing }],
        ["createIndex", "k", "i", { match, keyPrefix: missing }],
        ["createIndex", "k", "i", { match, unique: missing }],
        ["createKeyspaces", [{ name: "k", type: "set", regions: missing }]],
        ["createKeyspaces", [{ name: "k", type: "set", regions: [] }]],
      ];
      for (const [name, ...args] of mistakes) await failure(call(client, name, ...args), INVALID);
    }
    assert.deepEqual(node.requests, []);
  });

  test("an empty value with a narrow meaning is sent", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.succeed({ rows: [{ key: Buffer.from("a") }] });
    const [row] = await client.query("k", "a", { lte: "" }).toArray();
    await client.clear("k", "a", { sort: "" });
    await call(client, "clear", "k", "a", row);
    await client.delete("k", "a", { sort: undefined, context: Buffer.of() });
    await client.atomic("k", "a", [{ put: "v" }], { ifEtag: Buffer.of() });
    const sent = node.requests.map(({ body }) => {
      if (body.case === "scan") return body.value.range?.upper.value;
      if (body.case === "clear") return body.value.sort;
      return body.case === "delete" ? body.value.context : body.case === "atomic" && body.value.expectEtag;
    });
    assert.deepEqual(
      sent.map((it) => it && it.length),
      [0, 0, 0, 0, 0],
    );
  });

  test("a listed definition without a prefix can be created again", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.succeed({ indexes: [{ spec: {} }], consumers: [{ spec: { keyspace: "k" } }] });
    for (const { spec } of await client.listIndexes({ deadlineMs: 30_000 })) await client.createIndex("k", "i", spec);
    for (const { spec } of await client.consumers()) await client.createConsumer("c", spec);
    assert.equal(node.requests.length, 4);
  });
});

test("a call without a level leaves the choice to the node", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  node.handle = (it) => it.succeed({ results: [{}] });
  const writes = ["put", "touch", "delete", "clear", "increment", "add", "remove", "atomic", "batchWrite"];
  for (const name of [...ROW_READS, ...writes]) await call(client, name, ...(CALLS[name] ?? []));
  for (const name of ["scan", "query", "queryIndex", "fields", "members", "partitionKeys"]) {
    const pages = (await call(client, name, ...(CALLS[name] ?? []))) as Pages<unknown>;
    await Promise.all([pages.toArray(), pages.count()]);
  }
  await Promise.all([client.changes("k").next(), client.watch("k").next()]);
  assert.deepEqual([...new Set(node.requests.map((it) => it.body.value.options?.level))], [Level.UNSPECIFIED]);
});

describe("results and errors", TIMEOUT, () => {
  test("every result works with JSON.stringify", async (t) => {
    const [client, node] = await oneNode(t);
    const total = (1n << 62n) + 1n;
    const row = { found: true, key: Buffer.from("é"), etag: Buffer.of(255), content: { case: "total", value: total } };
    const change = { ...row, kind: ChangeKind.PUT };
    const consumers = [{ spec: {}, slices: [{ dead: total }] }];
    const reply = { ...row, total, common: total, rows: [row], changes: [change], deliveries: [{ change }], consumers };
    node.handle = (it) => it.succeed(reply, { fence: 7n });
    const got = await client.get("k", "a");
    for (const result of [
      got,
      await client.getUnless("k", "a", Buffer.of(1)),
      await client.batchGet("k", ["a"]),
      await client.overlap("k", "a", "b"),
      await client.increment("k", "a", 1),
      await client.query("k", "a").toArray(),
      await client.query("k", "a").pages().next(),
      await client.changes("k").next(),
      await client.consumer("k", "c").pull(),
      await client.consumers(),
    ]) {
      assert.ok(JSON.stringify(result).includes(`"${total}"`));
    }
    assert.equal(got.total, total);
    assert.deepEqual(got, { ...got });
    assert.deepEqual(Buffer.from(JSON.parse(JSON.stringify(got)).etag), got.etag);
    const [first] = await client.query("k", "a").toArray();
    const text = JSON.stringify([first?.key, first?.etag, first?.total], jsonReplacer);
    assert.equal(text, `["é",{"base64":"/w=="},"${total}"]`);
  });

  test("an error names the call, the keyspace and the argument, but not the key or the value", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.reject("INVALID", { code: 3, field: "ttl_ms", message: "ttl_ms is too long" });
    const error = await failure(client.put("shop", "secret", "secret"), {
      call: "put",
      keyspace: "shop",
      field: "ttl_ms",
    });
    assert.equal(error.message, "INVALID: `put` in keyspace `shop`: `ttlMs` is too long (applied: no)");
    const json = JSON.parse(JSON.stringify(error));
    assert.deepEqual([json.message, json.reason, json.call], [error.message, "INVALID", "put"]);
    await failure(client.lock("shop", "a"), { call: "lock", description: "`leaseMs` is too long" });
    node.handle = (it) =>
      it.reject("INVALID", { code: 3, field: "range", message: "range: use `key_prefix` in `my_shop`" });
    await failure(client.query("shop", "a").count(), {
      call: "query",
      keyspace: "shop",
      description: "`range`: use `keyPrefix` in `my_shop`",
    });
    await failure(client.watch("shop").next(), { call: "watch", keyspace: "shop" });
    await failure(client.consumer("shop", "c").pull(), { call: "pull", keyspace: "shop" });
  });
});

describe("arguments", TIMEOUT, () => {
  test("invalid arguments are rejected and do not break the connection", async (t) => {
    const [client, node] = await oneNode(t);
    for (const call of [
      () => client.increment("k", "a", 2 ** 53),
      () => client.increment("k", "a", 1.5),
      () => client.increment("k", "a", 1n << 63n),
      () => client.put("k", "a", 5 as never),
      () => client.put("k", "a", Buffer.alloc(5 << 20)),
      () => client.put("k", "a", "v", { ttlMs: 0 }),
      () => client.put("k", "a", "v", { level: "quorum" as never }),
      () => client.put("k", "a", "v", { repeat: "0-1-1/strong/n" }),
      () => client.get("k", "a", { deadlineMs: NaN }),
      () => client.cas("k", "a", undefined as never, { ifAbsent: true }),
      () => client.cas("k", "a", "v", { ifEtag: undefined as never }),
      () => client.atomic("k", "a", [{ put: "v", delete: true }]),
      async () => client.scan("k", { key: "" }),
      async () => client.scan("k", { key: "a", gte: "a", gt: "b" }),
      async () => client.members("k", "a", { limit: 0 }),
      () => client.clear("k", "a", { repeat: "1-1-1/strong/n" } as never),
      () => client.lock("k", "a", { leaseMs: 500 }),
      () => client.lock("k", "a", { waitMs: -1 }),
      () => Client.connect({ endpoints: [] }),
      () => Client.connect({ endpoints: ["localhost"] }),
      () => Client.connect({ endpoints: [node.url], stayInRegion: true }),
    ]) {
      await failure(call(), { reason: "INVALID", applied: "no" });
    }
    await client.increment("k", "a", -(1n << 63n));
    const amounts = node.requests.map(({ body }) => body.case === "update" && body.value.change.value);
    assert.deepEqual(amounts, [-(1n << 63n)]);
  });

  test("null is no token", async (t) => {
    const [client, node] = await oneNode(t);
    const session = client.session(null);
    assert.equal(await session.tokenText(), "");
    await session.query("k", "a", { pageToken: null }).toArray();
    const { body } = await received(node, 0);
    assert.equal(body.case === "scan" && body.value.pageToken.length, 0);
  });

  test("the JSON form of a Buffer is accepted as bytes", async (t) => {
    const [client, node] = await oneNode(t);
    const bytes = Buffer.of(0, 128, 255);
    const json = JSON.parse(JSON.stringify(bytes));
    await client.cas("k", "a", "v", { ifEtag: json });
    await client.query("k", "a", { pageToken: json }).toArray();
    await client.batchGet("k", [json]);
    const sent = node.requests.map(({ body }) => {
      if (body.case === "compareAndSet") return body.value.expect.value;
      return body.case === "scan" ? body.value.pageToken : body.case === "batchGet" && body.value.keys[0]?.key;
    });
    assert.deepEqual(
      sent.map((it) => Buffer.from(it as Uint8Array)),
      [bytes, bytes, bytes],
    );
    assert.deepEqual(await client.session(json).token(), bytes);
    for (const data of [[256], [-1], [1.5], ["1"], [null], "ab"]) {
      await failure(client.cas("k", "a", "v", { ifEtag: { ...json, data } }), { reason: "INVALID", field: "ifEtag" });
    }
    await failure(call(client, "scan", "k", json), { reason: "INVALID", field: "options" });
    assert.equal(node.requests.length, 3);
  });

  test("the caller may reuse a buffer as soon as the call has been made", async (t) => {
    const [client, node] = await oneNode(t);
    const value = Buffer.from("one");
    const call = client.put("k", "a", value);
    value.fill(0);
    await call;
    const { body } = await received(node, 0);
    assert.equal(body.case === "put" && Buffer.from(body.value.value).toString(), "one");
  });
});
