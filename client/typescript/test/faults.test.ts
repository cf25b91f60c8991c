// Real nodes that are killed, stopped and restarted.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { HansaError } from "hansa-client";

import { Cluster, THREE_REGIONS } from "./cluster.js";
import { eventually, failure, TIMEOUT } from "./support.js";

const cluster = new Cluster();
before(() => cluster.start(THREE_REGIONS), TIMEOUT);
after(() => cluster.stop());

test("every acknowledged strong increment counts exactly once under node kills", TIMEOUT, async (t) => {
  // Each client knows one node and discovers the others, so every kill interrupts a client.
  const clients = await Promise.all(cluster.nodes.map((it) => cluster.client([it], { discover: true })));
  for (const client of clients) await eventually(() => assert.equal(client.endpoints().length, 3));
  const totals: bigint[] = [];
  const counts = [...clients, ...clients].map(() => 0);
  let lastError: unknown;
  let repeats = 0;
  let isRunning = true;
  t.after(() => (isRunning = false));
  const workers = [...clients, ...clients].map(async (client, index) => {
    const caller = index < clients.length ? client : client.session();
    let repeat: string | undefined;
    let deadlineMs = 1000;
    while (isRunning || repeat !== undefined) {
      try {
        const { total } = await caller.increment("counters", "paid", 1, { level: "strong", deadlineMs, repeat });
        totals.push(total ?? assert.fail("the reply has no total"));
        counts[index] = (counts[index] ?? 0) + 1;
        [repeat, deadlineMs] = [undefined, 1000];
      } catch (error) {
        if (!(error instanceof HansaError) || error.kind === "cancelled") throw error;
        lastError = error;
        assert.ok(repeat === undefined || error.unfinished === repeat, error.message);
        repeat = error.unfinished;
        repeats += Number(repeat !== undefined);
        // A loaded machine may need more time.
        if (error.reason === "DEADLINE_EXCEEDED") deadlineMs = Math.min(deadlineMs * 2, 30_000);
        await sleep(error.retryAfterMs ?? 25);
      }
    }
  });
  const finished = Promise.all(workers);
  const everyWorkerProgresses = () => {
    const goals = counts.map((it) => it + 2);
    const isReached = () => goals.every((goal, index) => (counts[index] ?? 0) >= goal);
    return Promise.race([finished, eventually(() => assert.ok(isReached(), `no progress: ${String(lastError)}`))]);
  };
  for (const node of cluster.nodes) {
    await everyWorkerProgresses();
    await node.stop("SIGKILL");
    // The first node stays down until its writes have moved to another region. The others return while they are being retried.
    if (node === cluster.first) await everyWorkerProgresses();
    node.start();
    await cluster.ready(node);
  }
  isRunning = false;
  await finished;

  t.diagnostic(`${totals.length} increments, ${repeats} repeats`);
  // A lost increment would repeat a total, and a duplicate would skip one.
  assert.deepEqual(
    totals.sort((a, b) => Number(a - b)),
    totals.map((_, index) => BigInt(index + 1)),
  );
  for (const client of clients) {
    const { total } = await eventually(() => client.get("counters", "paid", { level: "strong" }));
    assert.equal(total, BigInt(totals.length));
  }
});

test("a cancelled strong increment can be repeated in another region", TIMEOUT, async () => {
  const [here, there] = await Promise.all(cluster.nodes.map((it) => cluster.client([it])));
  assert.ok(here && there);
  await here.get("counters", "cancelled", { level: "eventual" });
  const cancel = new AbortController();
  const call = here.increment("counters", "cancelled", 5, { level: "strong", signal: cancel.signal });
  // On an open connection, the request has been sent before this callback, and no reply can have been read.
  queueMicrotask(() => process.nextTick(() => cancel.abort()));
  const { unfinished } = await failure(call, { reason: "CANCELLED", applied: "maybe" });
  for (const client of [there, here]) {
    const { total } = await eventually(() => client.increment("counters", "cancelled", 5, { repeat: unfinished }));
    assert.equal(total, 5n);
  }
});

test("a cancelled pull does not use up a try", TIMEOUT, async () => {
  const client = await cluster.client([cluster.first]);
  await eventually(() => client.createConsumer("mails", { keyspace: "registers", keyPrefix: "mail/", slices: 1 }));
  const worker = client.consumer("registers", "mails", { answerWithinMs: 600_000 });
  await eventually(() => worker.pull({ waitMs: 0 }));
  const cancel = new AbortController();
  const cancelled = failure(worker.pull({ waitMs: 30_000, signal: cancel.signal }), { reason: "CANCELLED" });
  await client.get("registers", "mail/1", { level: "eventual" });
  cancel.abort();
  await cancelled;
  await client.put("registers", "mail/1", "hello", { level: "eventual" });
  const delivery = await eventually(async () => (await worker.pull())[0] ?? assert.fail("no delivery"));
  assert.deepEqual([delivery.attempt, delivery.change.value?.toString()], [1, "hello"]);
});

test("a change stream continues at another node after a shutdown", TIMEOUT, async () => {
  const client = await cluster.client(cluster.nodes);
  const pages = client.changes("registers", { key: "followed" })[Symbol.asyncIterator]();
  const serving = (await pages.next()).value.receipt.servedBy;
  let page = pages.next();
  await cluster.nodes.find((it) => it.name === serving)?.stop("SIGTERM");
  await eventually(() => client.put("registers", "followed", "after", { level: "eventual" }));
  while ((await page).value.changes.length === 0) page = pages.next();
  const { changes, receipt } = (await page).value;
  assert.equal(changes[0]?.value?.toString(), "after");
  assert.notEqual(receipt.servedBy, serving);
});
