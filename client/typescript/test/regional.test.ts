// Routing, retries and transactions at level regional, against fake nodes.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { create } from "@bufbuild/protobuf";
import type { ReadOptions, Transaction } from "hansa-client";

import { Applied, FailedItemSchema, Level } from "../src/generated/hansa/v1/kv_pb.js";
import { connect, oneNode, script, startNode } from "./fake.js";
import { eventually, failure, TIMEOUT } from "./support.js";

const level = "regional";

describe("level regional", TIMEOUT, () => {
  test("a write is retried at another node of its region", async (t) => {
    const nodes = await Promise.all(["west-1", "east-1", "east-2"].map((it) => startNode(t, it)));
    const requests = script(
      nodes,
      (it) => it.break(),
      (it) => it.reject("CONDITION_FAILED"),
    );
    const client = await connect(t, nodes);
    await failure(client.cas("k", "a", "v", { ifAbsent: true, level }), { reason: "CONDITION_FAILED", applied: "no" });
    assert.deepEqual(
      nodes.map((it) => it.requests.length),
      [0, 1, 1],
    );
    const [first, retry] = requests.map((it) => it.requestId);
    assert.deepEqual([retry?.session, retry?.firstLevel], [first?.session, Level.REGIONAL]);
  });

  test("reads stay in one region, with or without a home region", async (t) => {
    for (const region of ["east", undefined]) {
      const nodes = [await startNode(t, "west-1"), await startNode(t, "east-1")];
      const client = await connect(t, nodes, { region });
      for (const options of [{ level }, { wishes: [{ level }, { level: "eventual" }] }] satisfies ReadOptions[]) {
        script(
          nodes,
          (it) => it.reject("SHUTTING_DOWN"),
          (it) => it.reject("QUORUM_UNREACHABLE"),
        );
        await failure(client.get("k", "a", options), { reason: "QUORUM_UNREACHABLE" });
      }
      const used = nodes.filter((it) => it.requests.length > 0).map((it) => it.hello.region);
      assert.deepEqual(used, [region ?? used[0]]);
    }
  });

  test("a call that is regional by default stays in the home region", async (t) => {
    for (const region of ["east", undefined]) {
      const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
      const client = await connect(t, [east, west], { region });
      east.handle = (it) => it.succeed({}, { level: Level.REGIONAL });
      // Without a configured region, either node can be the nearest.
      west.handle = (it) => it.reject("NOT_HERE");
      await client.put("k", "a", "v");
      assert.equal(east.requests[0]?.body.value.options?.homeRegion, region ?? "");

      east.stop();
      await eventually(() => assert.ok(client.endpoints().some((it) => it.down)));
      for (const call of [() => client.get("k", "a"), () => client.put("k", "a", "v")]) {
        const requests = script([west], (it) => it.reject("NOT_HERE", { field: "options.home_region" }));
        await failure(call(), { reason: "UNREACHABLE", applied: "no" });
        assert.deepEqual(
          requests.map((it) => it.body.value.options?.homeRegion),
          ["east"],
        );
        // Other keyspaces still fail over, also after a NOT_HERE with another cause.
        script([west], (it) => it.reject("NOT_HERE"));
        await call();
      }
    }
  });

  test("the handshake decides whether an endpoint is in the region", async (t) => {
    const [client, node] = await oneNode(t);
    script([node], (it) => {
      node.hello.region = "west";
      it.break();
    });
    await failure(client.get("k", "a", { level }), { reason: "UNREACHABLE" });
    assert.equal(node.requests.length, 1);
  });

  test("a repeated commit keeps its level and region", async (t) => {
    const nodes = [await startNode(t, "west-1"), await startNode(t, "east-1")];
    for (const node of nodes) {
      script(nodes, (it) => it.succeed({ replayed: true }, { level: it.body.value.options?.level }));
      const repeat = `1-1-1/regional/${node.hello.node}`;
      const done = await (
        await connect(t, nodes, { region: undefined })
      )
        .transact()
        .delete("k", "a")
        .commit({ repeat });
      assert.equal(done.receipt.level, level);
      assert.throws(() => done.written(0), { unfinished: repeat });
    }
  });

  test("a function reads and commits at level regional", async (t) => {
    const [client, node] = await oneNode(t);
    const requests = script(
      [node],
      (it) => it.succeed(),
      (it) => it.reject("CONDITION_FAILED", { failedItems: [create(FailedItemSchema)] }),
      (it) => it.succeed(),
      (it) => it.reject("DEADLINE_EXCEEDED", { applied: Applied.MAYBE }),
    );
    const work = async (tx: Transaction) => tx.put("k", "a", (await tx.get("k", "a")) ?? "v");
    assert.match((await failure(client.transaction(work, { level }))).description, /read its rows at level regional/);
    assert.deepEqual(
      requests.map((it) => it.body.value.options?.level),
      Array(4).fill(Level.REGIONAL),
    );
  });
});
