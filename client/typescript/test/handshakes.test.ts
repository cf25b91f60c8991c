// The conformance suite's node versions, against fake nodes.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { CONFORMANCE } from "./cluster.js";
import { connect, startNode } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

const text = readFileSync(join(CONFORMANCE, "handshakes.json"), "utf8");

for (const { version, accepted } of JSON.parse(text) as { version: string; accepted: boolean }[]) {
  test(`a handshake with version "${version}" is ${accepted ? "accepted" : "rejected"}`, TIMEOUT, async (t) => {
    const node = await startNode(t, "east-1");
    node.hello.version = version;
    const put = (await connect(t, [node])).put("k", "a", "v");
    if (accepted) await put;
    else assert.match((await failure(put, { reason: "NOT_SERVED", applied: "no" })).message, /0\.5\.0/);
    assert.equal(node.requests.length, Number(accepted));
  });
}

test("a call skips an unsupported node", TIMEOUT, async (t) => {
  const [east, west] = [await startNode(t, "east-1"), await startNode(t, "west-1")];
  east.hello.version = "0.4.0";
  const { receipt } = await (await connect(t, [east, west])).put("k", "a", "v");
  assert.equal(receipt.servedBy, "west-1");
});
