// The choice among endpoints, and the reports about wrong ones, against nodes that the tests control.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { connect, startNode } from "./fake.js";
import { eventually, failure, TIMEOUT } from "./support.js";

describe("endpoints", TIMEOUT, () => {
  test("the first listed of the equally near regions is chosen, and then its nearest node", async (t) => {
    const nodes = await Promise.all(["far-1", "us-1", "eu-1", "us-2"].map((it) => startNode(t, it)));
    nodes[0]!.handshakeMs = 300;
    nodes[0]!.answersPings = false;
    nodes[1]!.handshakeMs = 3;
    // A busy machine can delay a handshake by more than the tolerance.
    await eventually(async () => {
      await using client = await connect(t, nodes, { region: undefined });
      const order = client.endpoints();
      const [us1 = NaN, eu = NaN, us2 = NaN] = nodes
        .slice(1)
        .map(({ url }) => order.find((it) => it.url === url)?.roundTripMs);
      assert.ok(Math.max(eu, us2) < us1 && us1 < Math.min(eu, us2) + 10);
      assert.deepEqual(
        order.map((it) => it.node),
        ["us-2", "us-1", "eu-1", "far-1"],
      );
    });
  });

  test("a node's answer takes precedence over an endpoint that is down", async (t) => {
    const [wrong, down] = await Promise.all([startNode(t, "west-1"), startNode(t, "east-1")]);
    down.stop();
    const client = await connect(t, [], { endpoints: [`east=${wrong.url}`, `east=${down.url}`] });
    await failure(client.get("k", "a"), { reason: "WRONG_ENDPOINT", endpoint: wrong.url });
  });

  test("a home region without an endpoint causes a warning", async (t) => {
    const node = await startNode(t, "east-1");
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    await connect(t, [node], { region: "east" });
    assert.equal(mock.callCount(), 0);
    await connect(t, [node], { region: "eats" });
    assert.match(String(mock.calls[0]?.arguments[0]), /home region `eats` .* are in east\./);
  });

  test("an endpoint needs no scheme", async (t) => {
    const node = await startNode(t, "east-1");
    const address = node.url.replace("http://", "");
    for (const endpoints of [[address], [`east=${address}`], [{ url: address }]]) {
      const client = await connect(t, [], { endpoints });
      await client.get("k", "a");
      assert.equal(client.endpoints()[0]?.url, node.url);
    }
  });
});
