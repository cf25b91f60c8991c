import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "hansa-client";

import { Cluster, oneNode } from "./cluster.js";
import { useUnderFakeTimers } from "./frozen-time.js";
import { failure, TIMEOUT } from "./support.js";

test("the client ignores the fake timers of node:test and mocked clocks", TIMEOUT, async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  await cluster.start(oneNode({ registers: "register" }));
  t.mock.timers.enable();
  t.mock.method(performance, "now", () => 0);
  await useUnderFakeTimers(Client.connect, cluster.first.url, "registers", () => t.mock.timers.tick(3_600_000));

  const client = await cluster.client([cluster.first]);
  await cluster.first.stop();
  assert.ok((await failure(client.get("registers", "a"))).temporary);
});
