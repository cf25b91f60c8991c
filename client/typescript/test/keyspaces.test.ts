// Retries and errors of the calls for keyspaces, against nodes that the tests control. The conformance suite has the other cases.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import * as grpc from "@grpc/grpc-js";
import type { KeyspaceSpec } from "hansa-client";

import { connect, hang, oneNode, startNode } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const EMPTY = Buffer.of();

describe("keyspaces", TIMEOUT, () => {
  test("a change skips an address that does not serve it, and fails if no address does", async (t) => {
    const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
    const client = await connect(t, [east, west]);
    await failure(client.dropKeyspaces(["a"]), { reason: "NOT_SERVED", applied: "no", attempts: 2 });
    west.onChangeKeyspaces((reply) => reply(null, EMPTY));
    await client.dropKeyspaces(["a"]);
  });

  test("a change is repeated after an unknown outcome", async (t) => {
    const [client, node] = await oneNode(t);
    let calls = 0;
    node.onChangeKeyspaces((reply) => (++calls === 1 ? reply({ code: grpc.status.UNAVAILABLE }) : reply(null, EMPTY)));
    await client.createKeyspaces([{ name: "a", type: "set" }]);
    assert.equal(calls, 2);
  });

  test("an interrupted change may have been applied only if it was sent", async (t) => {
    const [client, node] = await oneNode(t);
    const stop = new AbortController();
    let onCall = hang;
    node.onChangeKeyspaces(() => onCall());
    await failure(client.purgeKeyspaces(["a"], { deadlineMs: 300 }), { reason: "DEADLINE_EXCEEDED", applied: "maybe" });
    onCall = () => stop.abort();
    for (const applied of ["maybe", "no"] as const) {
      await failure(client.purgeKeyspaces(["a"], { signal: stop.signal }), { reason: "CANCELLED", applied });
    }
    node.stop();
    const late = await connect(t, [node]);
    await failure(late.purgeKeyspaces(["a"], { deadlineMs: 300 }), { reason: "UNREACHABLE", applied: "no" });
  });

  test("a client that stays in its region does not use another", async (t) => {
    const node = await startNode(t, "west-1");
    const client = await connect(t, [], { endpoints: [node.url], stayInRegion: true });
    await failure(client.listKeyspaces(), { reason: "UNREACHABLE" });
  });

  test("wrong arguments are rejected", async (t) => {
    const [client] = await oneNode(t);
    await failure(client.createKeyspaces([{ name: "a", type: "set", ttl: 5 } as KeyspaceSpec]), { field: "ttl" });
    await failure(client.createKeyspaces([{ name: "a" } as KeyspaceSpec]), { field: "type" });
    await failure(client.createKeyspaces({} as never), { field: "specs" });
    await failure(client.purgeKeyspaces("abc" as never), { field: "names", call: "purgeKeyspaces" });
    await failure(client.purgeKeyspaces(["a"], { dryRun: true } as never), { field: "dryRun" });
    for (const ttlMs of [0, undefined]) await failure(client.setKeyspaceTtl("a", ttlMs as number), { field: "ttlMs" });
  });
});
