// Batch writes: their effects on a real node, and their failures on fake nodes.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { create } from "@bufbuild/protobuf";
import { status } from "@grpc/grpc-js";
import {
  BATCH_ITEMS_MAX,
  BatchWriteError,
  HansaError,
  type BatchItem,
  type ItemWritten,
  type Session,
} from "hansa-client";

import { Applied, HomeSchema, Level } from "../src/generated/hansa/v1/kv_pb.js";
import { Cluster, oneNode as topology } from "./cluster.js";
import { connect, HLC, oneNode, script, startNode } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const increments = (length: number): BatchItem[] => Array.from({ length }, (_, it) => ({ key: `${it}`, increment: 1 }));

function failed(reason: string, applied = Applied.NO): object {
  return { error: { code: status.UNAVAILABLE, reason, applied }, requestSession: 77n };
}

function written(result: ItemWritten | HansaError | undefined): ItemWritten {
  return result && !(result instanceof HansaError) ? result : assert.fail(result);
}

async function batchError(call: Promise<unknown>, expected: Partial<HansaError> = {}): Promise<BatchWriteError> {
  const error = await failure(call, expected);
  return error instanceof BatchWriteError ? error : assert.fail(error);
}

describe("batchWrite on a real node", TIMEOUT, () => {
  const cluster = new Cluster();
  let session: Session;
  before(async () => {
    await cluster.start(topology({ registers: "register", counters: "counter", maps: "map", multis: "multi" }));
    session = (await cluster.client(cluster.nodes)).session();
  });
  after(() => cluster.stop());

  test("items succeed or fail separately", async () => {
    const put = (sort: string) => session.put("registers", "a", "old", { sort, level: "strong" });
    const [first, second] = await Promise.all([put("1"), put("2"), put("3")]);
    const call = session.batchWrite("registers", [
      { key: "a", sort: "1", put: "new", ttlMs: 3_600_000, ifEtag: first.etag },
      { key: "a", sort: "2", put: "new", ifAbsent: true },
      { key: "a", sort: "3", delete: true, ifValue: "old" },
      { key: "", put: "new" },
    ]);
    const { results, failures, receipt } = await batchError(call, { reason: "CONDITION_FAILED", applied: "maybe" });
    assert.deepEqual(
      failures.map((it) => `${it.index} ${it.error.reason}`),
      ["1 CONDITION_FAILED", "3 INVALID"],
    );
    assert.deepEqual([failures[0]?.error.etag, failures[1]?.error.field], [second.etag, "items[3].key"]);
    assert.ok(receipt.level === "strong" && written(results[0]).fence);
    const rows = await session.query("registers", "a").toArray();
    assert.deepEqual(
      rows.map((it) => [String(it.value), it.etag, it.expiresAt !== undefined]),
      [
        ["new", written(results[0]).etag, true],
        ["old", second.etag, false],
      ],
    );
    const twice = ["1", "2"].map((put) => ({ key: "b", put }));
    await assert.rejects(session.batchWrite("registers", twice), /same row/);
  });

  test("items change fields and siblings", async () => {
    const tags = { field: { type: "set", name: "tags" } } as const;
    const flag = { field: { type: "flag", name: "active" } } as const;
    await session.add("maps", "a", "old", tags);
    const { failures } = await session.batchWrite("maps", [
      { key: "a", ...tags, add: "new" },
      { key: "a", ...tags, remove: "old" },
      { key: "a", ...flag, turn: true },
      { key: "b", ...flag, turn: false },
    ]);
    assert.deepEqual(failures, []);
    assert.deepEqual((await session.members("maps", "a", tags).toArray()).map(String), ["new"]);
    for (const key of "ab") assert.equal((await session.get("maps", key, flag)).found, key === "a");
    await session.put("multis", "a", "old");
    await session.batchWrite("multis", [{ key: "a", put: "new", context: (await session.get("multis", "a")).etag }]);
    assert.deepEqual((await session.get("multis", "a")).siblings.map(String), ["new"]);
  });

  test("a repeated full batch counts once", async () => {
    const items = increments(BATCH_ITEMS_MAX);
    const { results, receipt } = await session.batchWrite("counters", items);
    const again = await session.batchWrite("counters", items, { repeat: `${receipt.requestId}/session/us-east-1` });
    assert.deepEqual(
      [...results, ...again.results].map((it) => written(it).total),
      Array(2000).fill(1n),
    );
    assert.equal(written((await session.batchWrite("counters", increments(1))).results[0]).total, 2n);
  });
});

describe("batchWrite on fake nodes", TIMEOUT, () => {
  test("a failed item fails the call, which is unapplied only if every item is", async (t) => {
    const [client, node] = await oneNode(t);
    const [rejected, unknown] = [failed("RATE_LIMITED"), failed("CONTENDED", Applied.MAYBE)];
    for (const [results, applied, counts] of [
      [[{}, rejected], "maybe", "1 of 2 items failed, and 1 succeeded"],
      [[rejected, unknown], "maybe", "2 of 2 items failed (1 with an unknown outcome), and 0 succeeded"],
      [[rejected, rejected], "no", "2 of 2 items failed, and 0 succeeded"],
    ] as const) {
      node.handle = (it) => it.succeed({ results });
      const expected = { reason: "RATE_LIMITED", applied, temporary: applied === "no", unfinished: undefined };
      const error = await batchError(client.batchWrite("k", increments(2), { throwOnFailure: undefined }), expected);
      assert.ok(error.message.startsWith(`RATE_LIMITED: \`batchWrite\` in keyspace \`k\`: ${counts}`), error.message);
      assert.equal(error.results.length, 2);
      assert.equal(JSON.parse(JSON.stringify(error)).name, "BatchWriteError");
    }
  });

  test("an item with an unknown outcome can be repeated from the error", async (t) => {
    const [client, node] = await oneNode(t);
    const requests = script(
      [node],
      (it) => it.succeed({ results: [{}, failed("CONTENDED", Applied.MAYBE)] }),
      (it) => it.succeed({ results: [{}] }),
    );
    const items = increments(2);
    for (const { index, error } of (await batchError(client.batchWrite("k", items))).failures) {
      await client.batchWrite("k", items.slice(index, index + 1), { repeat: error.unfinished });
    }
    assert.equal(requests[1]?.requestId?.session, 77n);
  });

  test("an unknown item has its own request ID, and retires the lane", async (t) => {
    const [client, node] = await oneNode(t);
    const errors = [];
    for (const applied of [Applied.NO, Applied.MAYBE, Applied.NO]) {
      node.handle = (it) => it.succeed({ results: [{ total: 0n }, failed("CONTENDED", applied)] });
      const done = await client.batchWrite("k", increments(2), { throwOnFailure: false });
      assert.match(JSON.stringify(done), /"total":"0"/);
      errors.push(done.failures[0]?.error);
    }
    const [first, second, third] = node.requests.map((it) => it.requestId?.session);
    assert.ok(first === second && second !== third);
    assert.deepEqual([errors[0]?.temporary, errors[0]?.unfinished, errors[0]?.call], [true, undefined, "batchWrite"]);
    assert.equal(errors[1]?.unfinished, `77-2-${HLC}/default/east-1`);
    await assert.rejects(client.batchWrite("k", increments(2), { repeat: errors[1]?.unfinished }), /ID of one item/);
  });

  test("only a recorded failure resolves an item after a lost reply", async (t) => {
    const [client, node] = await oneNode(t);
    const results = ["OVERLOADED", "CONDITION_FAILED", "NOT_UNIQUE"].map((it) => failed(it));
    const requests = script(
      [node],
      (it) => it.break(),
      (it) => it.succeed({ results }),
    );
    const { failures } = await batchError(client.batchWrite("k", increments(3)), { applied: "maybe" });
    assert.equal(new Set(requests.map((it) => `${it.requestId?.session}-${it.requestId?.seq}`)).size, 1);
    assert.deepEqual(
      failures.map(({ error }) => `${error.reason} ${error.applied}`),
      ["UNKNOWN_OUTCOME maybe", "CONDITION_FAILED no", "NOT_UNIQUE no"],
    );
  });

  test("a batch uses one number of a session, and rejects a short reply", async (t) => {
    const [client, node] = await oneNode(t);
    const session = client.session();
    node.handle = (it) => it.succeed({ results: [{}, {}] }, { sessionToken: Buffer.from([7]) });
    await session.batchWrite("k", increments(2));
    const error = await failure(session.batchWrite("k", increments(3)), { reason: "BAD_REPLY", applied: "maybe" });
    const { level, sessionToken, requestId } = node.requests[1]?.body.value.options ?? assert.fail();
    assert.deepEqual([level, [...sessionToken]], [Level.SESSION, [7]]);
    assert.equal(error.unfinished, `${requestId?.session}-2-${HLC}/session/east-1`);
  });

  test("a batch goes only to a region that may have all keys", async (t) => {
    const nodes = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const homes = [["east", "west"], ["west"], ["east"]].map((regions, it) =>
      create(HomeSchema, { keyspace: "k", prefix: Buffer.from(`${it}`), regions }),
    );
    for (const node of nodes) node.hello.homes = homes;
    const requests = script(nodes, (it) => it.succeed({ results: [{}, {}] }));
    const client = await connect(t, nodes);
    assert.equal((await client.batchWrite("k", increments(2))).receipt.servedBy, "west-1");
    await assert.rejects(client.batchWrite("k", increments(3)), { reason: "RESIDENCY", description: /separate batch/ });
    assert.equal(requests.length, 1);
  });

  test("mistakes send nothing", async (t) => {
    const [client, node] = await oneNode(t);
    const put = { key: "a", put: "v" };
    const mistakes: [RegExp, unknown, object?][] = [
      [/has 0 items/, []],
      [/has 1001 items/, increments(1001)],
      [/too large/, Array(4).fill({ key: "a", put: Buffer.alloc(1 << 20) })],
      [/must be an array/, put],
      [/^items\[1\]: .*not have a change/, [put, { key: "b" }]],
      [/takes one object/, [null]],
      [/at most one of put/, [{ ...put, delete: true }]],
      [/at most one of ifAbsent/, [{ ...put, ifAbsent: true, ifValue: "v" }]],
      [/`ifEtag` must be/, [{ ...put, ifEtag: undefined }]],
      [/`turn` must be/, [{ key: "a", turn: "false" }]],
      [/all siblings/, [{ key: "a", delete: true, context: undefined }]],
      [/option `ttl`/, [{ ...put, ttl: 5000 }]],
      [/true or false/, [put], { throwOnFailure: 0 }],
      [/set it in each item/, [put], { ttlMs: 5000 }],
      [/set it in each item/, [put], { ifAbsent: true }],
    ];
    for (const [description, items, options] of mistakes) {
      await assert.rejects(client.batchWrite("k", items as BatchItem[], options), { reason: "INVALID", description });
    }
    assert.equal(node.requests.length, 0);
  });
});
