// Calls that depend on each kind of timer and clock in the SDK. The tests for Jest, Vitest and node:test share them.

import assert from "node:assert/strict";

import type { Client } from "hansa-client";

/** `advance` moves the fake time forward by an hour. */
export async function useUnderFakeTimers(
  connect: typeof Client.connect,
  endpoints: string,
  keyspace: string,
  advance: () => void,
) {
  const client = await connect({ endpoints, deadlineMs: 30_000, discover: true });
  const key = `frozen/${Math.random()}`;
  try {
    const lock = await client.lock(keyspace, `${key}/lock`, { leaseMs: 600_000 });
    const call = client.put(keyspace, key, "0", { level: "strong" });
    advance();
    await call;
    assert.ok(lock.held);
    await assert.rejects(client.lock(keyspace, `${key}/lock`, { waitMs: 200 }), { reason: "CONDITION_FAILED" });
    await lock.release();

    let runs = 0;
    await client.transaction(async (tx) => {
      await tx.get(keyspace, key);
      if (++runs === 1) await client.put(keyspace, key, "1", { level: "strong" });
      tx.put(keyspace, key, "2");
    });
    assert.ok(runs > 1);

    const [name, stop] = [key.replace("/", "-"), new AbortController()];
    await client.createConsumer(name, { keyspace, keyPrefix: key, slices: 1, from: "rows" });
    await client.consumer(keyspace, name).run(() => stop.abort(), { signal: stop.signal });
    await client.deleteConsumer(name);
  } finally {
    await client.close();
  }
}
