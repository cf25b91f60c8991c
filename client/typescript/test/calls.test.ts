// Routing, retries, deadlines and cancellation, against nodes whose replies the tests control.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { describe, test } from "node:test";

import { create } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { Client, HansaError } from "hansa-client";

import { Applied, ChangeKind, HomeSchema, Level } from "../src/generated/hansa/v1/kv_pb.js";
import { connect, hang, HLC, oneNode, received, script, startNode, type FakeNode, type Request } from "./fake.js";
import { clocks, eventually, failure, TIMEOUT } from "./support.js";

describe("routing", TIMEOUT, () => {
  test("calls prefer the home region and fail over", async (t) => {
    const [west, east] = [await startNode(t, "west-1"), await startNode(t, "east-1")];
    const [client, staying] = [await connect(t, [west, east]), await connect(t, [west, east], { stayInRegion: true })];
    await eventually(async () => assert.equal((await client.put("k", "a", "v")).receipt.servedIn, "east"));
    east.stop();
    await eventually(() => assert.ok([client, staying].every((it) => it.endpoints().some(({ down }) => down))));
    const before = west.requests.length;
    await failure(staying.put("k", "a", "v"), { reason: "UNREACHABLE", applied: "no", temporary: true });
    assert.equal((await client.increment("k", "a", 1)).receipt.servedIn, "west");
    assert.equal(west.requests.length, before + 1);
  });

  test("a slow read is hedged, and the loser is cancelled", async (t) => {
    const nodes = [await startNode(t, "east-1"), await startNode(t, "east-2")];
    const requests = script(nodes, hang);
    assert.equal((await (await connect(t, nodes)).get("k", "a")).receipt.attempts, 2);
    await eventually(() => assert.ok(requests[0]?.isCancelled));
  });

  test("a node that misses pings or stalls writes is avoided", async (t) => {
    const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const client = await connect(t, [east, west]);
    east.answersPings = false;
    await eventually(() => assert.equal(client.endpoints()[0]?.node, "west-1"));
    east.answersPings = true;
    const other = await connect(t, [east, west]);
    east.handle = hang;
    const write = () => other.put("k", "a", "v", { level: "eventual", deadlineMs: 1200 });
    assert.equal((await eventually(write)).receipt.servedIn, "west");
  });

  test("a fast reply corrects the round-trip time of a slow handshake", async (t) => {
    const node = await startNode(t, "east-1");
    node.handshakeMs = 300;
    const client = await connect(t, [node]);
    await eventually(async () => {
      await client.get("k", "a");
      assert.ok((client.endpoints()[0]?.roundTripMs ?? Infinity) < 250);
    });
  });

  test("a restricted key is not sent to another region", async (t) => {
    const east = await startNode(t, "east-1");
    east.hello.homes = [create(HomeSchema, { keyspace: "k", prefix: Buffer.from("de/"), regions: ["west"] })];
    const client = await connect(t, [east]);
    await failure(client.put("k", "de/1", "v"), { reason: "RESIDENCY", applied: "no", regions: ["west"] });
    await failure(client.batchGet("k", ["us/1", "de/1"]), { reason: "RESIDENCY" });
    await client.put("k", "us/1", "v");
    assert.equal(east.requests.length, 1);
  });

  test("endpoints can be the list that the demo prints", async (t) => {
    const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const client = await Client.connect({ endpoints: `north=${east.url}, ${west.url},`, connectTimeoutMs: 30_000 });
    t.after(() => client.close());
    const regions = () => client.endpoints().map((it) => [it.url, it.region, it.down]);
    await eventually(() =>
      assert.deepEqual(regions(), [
        [west.url, "west", false],
        [east.url, "north", true],
      ]),
    );
  });

  test("a node in the wrong region is not used", async (t) => {
    const west = await startNode(t, "west-1");
    const client = await connect(t, [], { endpoints: [{ url: west.url, region: "east" }] });
    await failure(client.get("k", "a"), { reason: "WRONG_ENDPOINT" });
  });

  test("discovery follows the topology", async (t) => {
    const nodes = [await startNode(t, "east-1"), await startNode(t, "east-2")];
    const publish = (epoch: bigint, members: FakeNode[]) => {
      const listed = members.map((it) => ({ name: it.hello.node, clientAddress: new URL(it.url).host }));
      for (const node of nodes) {
        node.topology = { epoch, regions: [{ name: "east", nodes: listed }] };
        node.hello.epoch = epoch;
      }
    };
    publish(1n, nodes);
    const client = await connect(t, nodes.slice(0, 1), { discover: true, discoverEveryMs: 600_000 });
    assert.equal(client.endpoints().length, 2);
    publish(2n, nodes.slice(0, 1));
    await eventually(() => assert.equal(client.endpoints().length, 1));
  });
});

describe("retries", TIMEOUT, () => {
  for (const [name, write] of Object.entries({
    put: (it: Client) => it.put("k", "a", "v", { level: "strong" }),
    increment: (it: Client) => it.increment("k", "a", 1, { level: "strong" }),
    cas: (it: Client) => it.cas("k", "a", "v", { ifAbsent: true }),
  })) {
    test(`a broken strong ${name} is retried in another region with the same request ID`, async (t) => {
      const nodes = [await startNode(t, "east-1"), await startNode(t, "west-1")];
      let firstNode;
      const requests = script(nodes, (request, node) => {
        firstNode = node.hello.node;
        request.break();
      });
      const { receipt } = await write(await connect(t, nodes));
      assert.notEqual(receipt.servedBy, firstNode);
      const [first, second] = requests.map((it) => it.requestId);
      assert.equal(first?.issuedHlc, HLC);
      assert.deepEqual(second, { ...first, attempt: 1, firstNode, firstLevel: Level.STRONG });
    });
  }

  for (const [name, write] of [
    ["an eventual increment stays at its node", (it: Client) => it.increment("k", "a", 1, { level: "eventual" })],
    ["an eventual put stays at its node", (it: Client) => it.put("k", "a", "v", { level: "eventual" })],
  ] as const) {
    test(`after a broken connection, ${name}`, async (t) => {
      const nodes = [await startNode(t, "east-1"), await startNode(t, "west-1")];
      const requests = script(nodes, (it) => it.break());
      await write(await connect(t, nodes));
      assert.deepEqual(nodes.map((it) => it.requests.length).sort(), [0, 2]);
      const [first, second] = requests.map((it) => it.requestId);
      assert.deepEqual([second?.session, second?.seq, second?.attempt], [first?.session, first?.seq, 1]);
    });
  }

  test("an increment with an unknown outcome can be repeated, and its lane is not reused", async (t) => {
    const [client, node] = await oneNode(t);
    const requests = script([node], (it) => it.reject("DEADLINE_EXCEEDED", { applied: Applied.MAYBE }));
    const error = await failure(client.increment("k", "a", 1, { level: "eventual" }), {
      applied: "maybe",
      attempts: 1,
    });
    await client.increment("k", "a", 1);
    await client.increment("k", "a", 1, { repeat: error.unfinished });
    const [first, other, repeated] = requests.map((it) => it.requestId);
    assert.equal(error.unfinished, `${first?.session}-1-${HLC}/eventual/east-1`);
    assert.notEqual(other?.session, first?.session);
    assert.deepEqual(repeated, { ...first, attempt: 1, firstNode: "east-1", firstLevel: Level.EVENTUAL });
  });

  test("a write is not taken as unapplied because of a trailer", async (t) => {
    const [client, node] = await oneNode(t);
    const trailers = new grpc.Metadata();
    trailers.set("hansa-unanswered", "not-applied");
    script([node], (it) => it.break(trailers));
    await failure(client.clear("k", "a"), { reason: "CONNECTION_BROKEN", applied: "maybe" });
  });

  test("a call that needs a majority leaves a cut-off region", async (t) => {
    const nodes = await Promise.all(["east-1", "east-2", "west-1", "north-1"].map((it) => startNode(t, it)));
    const [client, staying] = [await connect(t, nodes), await connect(t, nodes, { stayInRegion: true })];
    const cutOff = new Set(["east"]);
    const regions: string[] = [];
    for (const node of nodes) {
      node.handle = (it) => {
        if (it.body.case !== "get") regions.push(node.hello.region);
        return cutOff.has(node.hello.region) ? it.reject("QUORUM_UNREACHABLE") : it.succeed();
      };
    }
    for (const level of ["strong", undefined] as const) {
      assert.notEqual((await client.put("k", "a", "v", { level })).receipt.servedIn, "east");
      assert.notEqual((await client.get("k", "a", { level })).receipt.servedIn, "east");
    }
    const expected = { reason: "QUORUM_UNREACHABLE", applied: "no" } as const;
    await failure(staying.put("k", "a", "v", { level: "strong" }), { ...expected, attempts: 1 });
    cutOff.add("west").add("north");
    await failure(client.put("k", "a", "v", { ackRegions: 1 }), { ...expected, attempts: 1 });
    await failure(client.put("k", "a", "v", { level: "session" }), { ...expected, attempts: 1 });
    regions.length = 0;
    await failure(client.put("k", "a", "v"), expected);
    assert.deepEqual(regions.sort(), ["east", "north", "west"]);
    nodes[2]?.stop();
    await eventually(() => assert.ok(client.endpoints().some((it) => it.down)));
    script(nodes.slice(3), (it) => it.reject("SHUTTING_DOWN"));
    await failure(client.put("k", "a", "v"), { ...expected, attempts: 2 });
  });

  test("a rejection does not hide an earlier unknown outcome, unless it is the stored outcome", async (t) => {
    const [client, node] = await oneNode(t);
    const breaks = (it: Request) => it.break();
    const rejects = (reason: string) => (it: Request) => it.reject(reason);
    script([node], breaks, rejects("QUORUM_UNREACHABLE"), breaks, rejects("CONDITION_FAILED"));
    await failure(client.cas("k", "a", "v", { ifAbsent: true }), { reason: "UNKNOWN_OUTCOME", applied: "maybe" });
    await failure(client.cas("k", "a", "v", { ifAbsent: true }), { applied: "no", unfinished: undefined });
  });

  test("only errors that can pass are retried", async (t) => {
    const [client, node] = await oneNode(t);
    for (const reason of ["OVERLOADED", "RATE_LIMITED", "SHUTTING_DOWN"]) {
      const requests = script([node], (it) => it.reject(reason, { retryAfterMs: 1 }));
      assert.equal((await client.increment("k", "a", 1)).receipt.attempts, 2);
      assert.equal(requests[1]?.requestId?.attempt, 0);
    }
    node.handle = (it) => it.reject("OVERLOADED");
    await failure(client.get("k", "a"), { reason: "OVERLOADED", attempts: 3 });
    node.handle = (it) => it.reject("QUORUM_UNREACHABLE");
    await failure(client.put("k", "a", "v"), { applied: "no", attempts: 1 });
    node.handle = (it) => it.reject("DEADLINE_EXCEEDED", { applied: Applied.MAYBE });
    await failure(client.put("k", "a", "v"), { applied: "maybe", attempts: 1 });
  });

  test("retries stop while a node keeps rejecting many calls", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.reject("OVERLOADED", { retryAfterMs: 1 });
    const isRetried = async () => {
      const error = await client.get("k", "a").catch((thrown: unknown) => thrown);
      assert.ok(error instanceof HansaError);
      return error.reason !== "OVERLOADED" || error.attempts !== 1;
    };
    assert.ok(await isRetried());
    for (;;) {
      const retried = await Promise.all(Array.from({ length: 100 }, isRetried));
      if (retried.includes(false)) break;
    }
    node.handle = (it) => it.succeed();
    assert.equal((await client.put("k", "a", "v")).receipt.attempts, 1);
  });

  test("a long wait keeps a write back only after the queue has made a write late", async (t) => {
    const node = await startNode(t, "east-1");
    node.hello.inFlightMax = 1;
    const client = await connect(t, [node]);
    script([node], hang);
    const put = (deadlineMs: number) => client.put("k", "a", "v", { deadlineMs });
    const keptBack = { reason: "DEADLINE_EXCEEDED", applied: "no" } as const;
    const read = client.get("k", "a", { deadlineMs: 60_000 });
    const calls = [put(50_000), failure(put(30_000), keptBack), failure(put(50_000), keptBack)];
    const first = await received(node, 0);
    const now = clocks.performance.now.bind(clocks.performance);
    t.mock.method(clocks.performance, "now", () => now() + 30_000);
    calls.push(put(50_000));
    first.succeed();
    await Promise.all([read, ...calls]);
    assert.equal(node.requests.length, 3);
  });

  test("a watch restarts after its cursor has expired, and iteration survives temporary errors", async (t) => {
    const [client, node] = await oneNode(t);
    const requests = script(
      [node],
      (it) => it.succeed({ cursor: "one" }),
      (it) => it.reject("SESSION_UNAVAILABLE"),
      (it) => it.succeed({ cursor: "two", lost: [{ region: "west", toMs: 1n }] }),
      ...Array.from({ length: 3 }, () => (it: Request) => it.reject("CURSOR_TOO_OLD", { code: 11 })),
    );
    const seen: unknown[] = [];
    for await (const page of client.watch("k", { onError: (it) => seen.push(it.reason) })) {
      if (seen.push(page.reset) === 4) break;
    }
    assert.deepEqual(seen, [false, "SESSION_UNAVAILABLE", true, false]);
    const starts = requests.map(({ body }) => body.case === "changes" && body.value.from.value);
    assert.deepEqual(starts.slice(0, 4), [true, "one", "one", true]);
  });
});

describe("cancellation", TIMEOUT, () => {
  test("a call that was cancelled before it started is not sent", async (t) => {
    const [client, node] = await oneNode(t);
    const signal = AbortSignal.abort("enough");
    await failure(client.put("k", "a", "v", { signal }), { reason: "CANCELLED", applied: "no", cause: "enough" });
    await failure(Client.connect({ endpoints: [node.url], signal }), { reason: "CANCELLED" });
    await client.get("k", "a");
    assert.equal(node.requests.length, 1);
  });

  test("cancellation reaches the node, and reports which writes were sent", async (t) => {
    const node = await startNode(t, "east-1");
    node.hello.inFlightMax = 2;
    const client = await connect(t, [node]);
    script([node], hang, hang);
    const cancel = new AbortController();
    const { signal } = cancel;
    const read = failure(client.get("k", "a", { signal }), { reason: "CANCELLED", applied: "no" });
    await received(node, 0);
    const writes = Promise.all(Array.from({ length: 20 }, () => failure(client.put("k", "a", "v", { signal }))));
    await received(node, 1);
    assert.equal(getEventListeners(signal, "abort").length, 1);
    cancel.abort();
    await read;
    assert.equal((await writes).filter((it) => it.applied === "maybe" && it.unfinished).length, 1);
    assert.equal(getEventListeners(signal, "abort").length, 0);
    await client.get("k", "a");
    assert.deepEqual(
      node.requests.map((it) => it.isCancelled),
      [true, true, false],
    );
  });

  test("a session's queue respects deadlines and cancellation", async (t) => {
    const [client, node] = await oneNode(t);
    script([node], hang);
    const [session, cancel] = [client.session(), new AbortController()];
    const first = failure(session.put("k", "a", "v", { signal: cancel.signal }), { applied: "maybe" });
    await received(node, 0);
    await failure(session.put("k", "a", "v", { deadlineMs: 10 }), { reason: "DEADLINE_EXCEEDED", applied: "no" });
    const third = session.put("k", "a", "v");
    cancel.abort();
    await Promise.all([first, third]);
    assert.deepEqual(
      node.requests.map((it) => it.requestId?.seq),
      [1, 2],
    );
  });

  test("a write without a reply has an unknown outcome at its deadline", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = hang;
    const expected = { reason: "DEADLINE_EXCEEDED", kind: "indeterminate", applied: "maybe" } as const;
    // On a loaded machine, the client may find that too little time is left to send the write.
    await eventually(() => failure(client.put("k", "a", "v", { deadlineMs: 100 }), expected));
  });

  test("a cancelled stream call loses no page", async (t) => {
    const [client, node] = await oneNode(t);
    const requests = script([node], (it) => it.succeed({ cursor: "one" }), hang);
    const [stream, cancel] = [client.changes("k"), new AbortController()];
    await stream.next();
    const cancelled = failure(stream.next({ signal: cancel.signal }), { reason: "CANCELLED" });
    await received(node, 1);
    cancel.abort();
    await Promise.all([cancelled, stream.next()]);
    const starts = requests.map(({ body }) => body.case === "changes" && body.value.from.value);
    assert.deepEqual(starts, [undefined, "one", "one"]);
  });

  test("changes that arrive after a pull was cancelled are released", async (t) => {
    const [client, node] = await oneNode(t);
    script([node], hang);
    const cancel = new AbortController();
    const cancelled = failure(client.consumer("k", "c").pull({ signal: cancel.signal }), { reason: "CANCELLED" });
    const pull = await received(node, 0);
    cancel.abort();
    await cancelled;
    const { body } = await received(node, 1);
    assert.ok(body.case === "ack" && pull.body.case === "pull" && body.value.cancelPull === pull.body.value.pullId);
    pull.succeed({ deliveries: [{ handle: "h", attempt: 1, change: { kind: ChangeKind.PUT } }] });
    const isRelease = (it: Request) => it.body.case === "ack" && it.body.value.released[0] === "h";
    await eventually(() => assert.ok(node.requests.some(isRelease)));
  });

  test("closing the client ends its calls", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = hang;
    const calls = [
      failure(client.put("k", "a", "v"), { reason: "CLIENT_CLOSED", applied: "maybe" }),
      failure(client.changes("k").next(), { reason: "CLIENT_CLOSED", applied: "no" }),
      failure(client.consumer("k", "c").pull(), { reason: "CLIENT_CLOSED", applied: "no" }),
    ];
    await received(node, 2);
    await Promise.all([client.close(), ...calls]);
    await failure(client.put("k", "a", "v"), { reason: "CLIENT_CLOSED", applied: "no" });
  });
});

describe("pages", TIMEOUT, () => {
  test("a count and a clear add up all pages", async (t) => {
    const [client, node] = await oneNode(t);
    const first = (it: Request) => it.succeed({ count: 3n, deleted: 3n, nextPageToken: Buffer.from("next") });
    const last = (it: Request) => it.succeed({ count: 4n, deleted: 4n });
    const requests = script(
      [node],
      first,
      last,
      first,
      last,
      first,
      (it) => it.reject("QUORUM_UNREACHABLE"),
      (it) => it.break(),
    );
    assert.equal(await client.members("k", "a").count(), 7);
    assert.equal((await client.clear("k", "a")).deleted, 7);
    await failure(client.session().clear("k", "a"), { reason: "QUORUM_UNREACHABLE", applied: "maybe" });
    await failure(client.clear("k", "a", { level: "strong" }), {
      applied: "maybe",
      attempts: 1,
      unfinished: undefined,
    });
    const tokens = requests.map(({ body }) => "pageToken" in body.value && body.value.pageToken.length);
    assert.deepEqual(tokens, [0, 4, 0, 4, 0, 4, 0]);
    assert.ok(requests.every((it) => !it.requestId));
  });
});
