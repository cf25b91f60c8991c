// The limit on the bytes of large requests in flight.

import assert from "node:assert/strict";
import { test } from "node:test";

import { hang, oneNode, received } from "./fake.js";
import { failure, TIMEOUT } from "./support.js";

test("large requests wait in the client until their bytes are free", TIMEOUT, async (t) => {
  const [client, node] = await oneNode(t);
  node.answersReads = true;
  node.handle = hang;
  const value = Buffer.alloc(1_000_000);
  const controllers = Array.from({ length: 40 }, () => new AbortController());
  const puts = Promise.allSettled(controllers.map(({ signal }, it) => client.put("k", String(it), value, { signal })));
  const keyOf = async (index: number) => {
    const { body } = await received(node, index);
    return body.case === "put" && Buffer.from(body.value.key).toString();
  };
  await received(node, 11);
  await client.get("k", "a");
  assert.equal(node.requests.length, 12);

  const late = client.put("k", "late", Buffer.alloc(20_000), { deadlineMs: 50 });
  await failure(late, { reason: "DEADLINE_EXCEEDED", applied: "no" });

  // Both a reply and a cancellation free the bytes.
  (await received(node, 0)).succeed();
  assert.equal(await keyOf(12), "12");
  controllers[13]?.abort();
  controllers[1]?.abort();
  assert.equal(await keyOf(13), "14");
  controllers.forEach((it) => it.abort());
  await puts;
});
