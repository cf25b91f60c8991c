// `hansa-client/testing`. examples.ts runs it under Jest and Vitest.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";

import { Client, type KeyspaceSpec } from "hansa-client";
import { TestDatabase, testNode } from "hansa-client/testing";

import { BINARY, ENVIRONMENT } from "./cluster.js";
import { FakeNode } from "./fake.js";
import { eventually, failure, PATIENT, TIMEOUT } from "./support.js";

process.env.HANSA_BIN = BINARY;
delete process.env.HANSA_TEST_ENDPOINT;

const VISITS: KeyspaceSpec[] = [{ name: "visits", type: "counter" }];

async function connect(): Promise<Client> {
  return Client.connect({ ...PATIENT, endpoints: (await testNode()).endpoint });
}

async function countOnce(fixedNames: boolean): Promise<string> {
  await using db = await TestDatabase.create(VISITS, { fixedNames });
  assert.equal((await db.client.increment(db.keyspace("visits"), "a", 1)).total, 1n);
  await db.client.close();
  return db.keyspace("visits");
}

/** Returns the arguments with which Node.js runs `code` as an application's tests. */
function program(code: string): string[] {
  return ["--input-type=module", "-e", `import { TestDatabase, testNode } from "hansa-client/testing"; ${code}`];
}

function run(code: string, variables: Record<string, string>) {
  return promisify(execFile)(process.execPath, program(code), { env: { ...ENVIRONMENT, ...variables } });
}

test("concurrent tests get empty keyspaces, which are purged afterward", TIMEOUT, async () => {
  const names = await Promise.all([false, false, false, true, true, true].map(countOnce));
  assert.deepEqual([new Set(names).size, names.at(-1)], [4, "visits"]);
  await using client = await connect();
  assert.ok((await client.listKeyspaces()).every((it) => !it.name.endsWith("visits")));
});

test("only the consumers of a test's keyspaces are deleted", TIMEOUT, async () => {
  await using closed = await TestDatabase.create(VISITS);
  await using open = await TestDatabase.create(VISITS);
  await closed.client.createConsumer(`${closed.prefix}mails`, { keyspace: closed.keyspace("visits") });
  await open.client.createConsumer(`${open.prefix}mails`, { keyspace: open.keyspace("visits") });
  await closed.close();
  assert.deepEqual(
    (await open.client.consumers()).map((it) => it.name),
    [`${open.prefix}mails`],
  );
});

test("processes can share an endpoint, also with fixed names", TIMEOUT, async () => {
  const code = `for (const fixedNames of [false, true, true]) {
    const db = await TestDatabase.create(${JSON.stringify(VISITS)}, { fixedNames });
    console.log((await db.client.increment(db.keyspace("visits"), "a", 1)).total);
    await db.close();
  }`;
  const variables = { HANSA_TEST_ENDPOINT: (await testNode()).endpoint, HANSA_BIN: "/missing" };
  for (const { stdout } of await Promise.all([1, 2, 3].map(() => run(code, variables)))) {
    assert.equal(stdout, "1n\n".repeat(3));
  }
});

test("tests continue on a new node before the limit of keyspaces", TIMEOUT, async () => {
  // A rejected request counts too, and is much quicker.
  const code = `const specs = ${JSON.stringify(VISITS)};
    await TestDatabase.create(Array(15_000).fill(specs[0])).catch((error) => console.log(error.reason));
    const db = await TestDatabase.create(specs);
    console.log(db.node.endpoint === (await testNode()).endpoint);
    await db.close();`;
  assert.equal((await run(code, { HANSA_BIN: BINARY })).stdout, "INVALID\nfalse\n");
});

test("an existing or dropped keyspace is left alone", TIMEOUT, async () => {
  const specs: KeyspaceSpec[] = [{ name: "precious", type: "register" }];
  const isRejected = () => assert.rejects(TestDatabase.create(specs, { fixedNames: true }), /already exist.*precious/);
  await using client = await connect();
  await client.createKeyspaces(specs);
  await client.put("precious", "a", "1");
  await isRejected();
  await client.dropKeyspaces(["precious"]);
  await isRejected();
  const undrop = ["keyspace", "undrop", "precious", "--endpoint", (await testNode()).endpoint];
  await promisify(execFile)(BINARY, undrop, { env: ENVIRONMENT });
  assert.ok((await client.get("precious", "a")).found);
});

test("the node does not keep its process alive, and ends with it, also after a kill", TIMEOUT, async (t) => {
  for (const isKilled of [false, true]) {
    const code = "console.log((await testNode()).http); process.stdin.resume();";
    const parent = spawn(process.execPath, program(code), { env: { ...ENVIRONMENT, HANSA_BIN: BINARY } });
    t.after(() => parent.kill());
    const url = String(await once(parent.stdout, "data")).trim();
    await (await fetch(url)).text();
    if (isKilled) parent.kill("SIGKILL");
    else parent.stdin.end();
    await once(parent, "close");
    await eventually(() => assert.rejects(fetch(url)));
  }
});

test("the node does not keep a worker alive, and ends when the worker loses its parent", TIMEOUT, async (t) => {
  for (const isOrphaned of [false, true]) {
    const code = "process.send((await testNode()).http); process.stdin.resume();";
    const env = { ...ENVIRONMENT, HANSA_BIN: BINARY };
    const worker = spawn(process.execPath, program(code), { env, stdio: ["pipe", "inherit", "inherit", "ipc"] });
    t.after(() => worker.kill());
    const [url] = (await once(worker, "message")) as [string];
    await (await fetch(url)).text();
    if (isOrphaned) worker.disconnect();
    else worker.stdin?.end();
    await eventually(() => assert.rejects(fetch(url)));
    if (isOrphaned) assert.equal(worker.exitCode, null);
  }
});

test("a wrong program, endpoint or argument is explained", TIMEOUT, async () => {
  const code = "await TestDatabase.create([]);";
  await assert.rejects(run(code, { HANSA_BIN: "/missing" }), /cannot run `\/missing dev`: .*ENOENT.*HANSA_BIN/);
  await assert.rejects(run(code, { HANSA_BIN: process.execPath }), /it ended with code 1 and printed/);
  const stopped = await FakeNode.start("east-1");
  stopped.stop();
  const given = { HANSA_TEST_ENDPOINT: stopped.url };
  await assert.rejects(run(code, given), /UNREACHABLE.*ECONNREFUSED/);
  await assert.rejects(run("(await testNode()).dynamodb;", given), /`dynamodb` is unknown/);
  await failure(TestDatabase.create(VISITS, { fixed: true } as never), { field: "fixed" });
  await failure(TestDatabase.create([{ name: "No Name", type: "set" }]), { reason: "INVALID", applied: "no" });
});
