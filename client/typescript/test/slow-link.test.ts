// Large values on a link of 2 Mbit/s to a real node, over TLS. Each transfer takes longer than the keepalive timeout.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";

import { Cluster, oneNode } from "./cluster.js";
import { Link } from "./proxy.js";
import { TIMEOUT } from "./support.js";

test("a value of 1 MB can be read and written on a slow link", TIMEOUT, async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  await cluster.start(oneNode({ registers: "register" }), { secure: true });
  const certs = { dir: cluster.certs, user: "root" };
  const direct = await cluster.client([cluster.first], { certs });
  const value = randomBytes(1_000_000);
  await direct.put("registers", "down", value);
  const slow = async () => {
    const link = await Link.start(t, cluster.first.url);
    const client = await cluster.client([], {
      certs,
      endpoints: [link.url],
      keepaliveTimeoutMs: undefined,
      deadlineMs: 60_000,
    });
    link.bytesPerSecond = 250_000;
    return client;
  };
  const [reader, writer] = [await slow(), await slow()];
  const [got, written] = await Promise.all([reader.get("registers", "down"), writer.put("registers", "up", value)]);
  assert.deepEqual([got.receipt.attempts, written.receipt.attempts], [1, 1]);
  assert.ok(got.value?.equals(value));
  assert.ok((await direct.get("registers", "up")).value?.equals(value));
});
