// TLS, client certificates and tokens, against a real node.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { inspect } from "node:util";

import type { ClientOptions } from "hansa-client";

import { Cluster, oneNode } from "./cluster.js";
import { FakeNode } from "./fake.js";
import { eventually, failure, TIMEOUT } from "./support.js";

const RULES = `
[[roles.shop]]
may = ["read", "write"]
keyspace = "registers"
prefix = "shop/"

[users.checkout]
roles = ["shop"]
`;

const cluster = new Cluster();
const certs = { dir: cluster.certs };
const connect = (options: Partial<ClientOptions>) => cluster.client([cluster.first], options);
const access = (...args: string[]) =>
  cluster.run("access", ...args, "--endpoint", cluster.first.url, "--certs", cluster.certs, "--timeout", "60s");

async function newToken(): Promise<string> {
  const token = (await access("token", "checkout")).trim();
  const client = await connect({ certs, token });
  await eventually(() => client.get("registers", "shop/a"));
  await client.close();
  return token;
}

before(async () => {
  await cluster.start(oneNode({ registers: "register" }), { secure: true });
  writeFileSync(join(cluster.dir, "access.toml"), RULES);
  await access("apply", "access.toml", "--yes");
  await cluster.run("certs", "user", "certs", "checkout");
  const client = await connect({ certs: { ...certs, user: "checkout" } });
  await eventually(() => failure(client.get("registers", "other"), { kind: "denied" }));
}, TIMEOUT);
after(() => cluster.stop());

test("a client certificate or a token identifies the user", TIMEOUT, async () => {
  const token = await newToken();
  for (const options of [{ certs: { ...certs, user: "checkout" } }, { certs, token }, { certs, token: () => token }]) {
    const client = await connect(options);
    await client.put("registers", "shop/a", "one");
    await failure(client.put("registers", "other", "one"), { kind: "denied", applied: "no" });
    assert.ok(!inspect(client, { depth: null, showHidden: true }).includes(token));
  }
});

test("a missing or unknown token is rejected", TIMEOUT, async () => {
  for (const token of [undefined, "unknown"]) {
    const client = await connect({ certs, token });
    await failure(client.put("registers", "shop/a", "one"), { reason: "UNAUTHENTICATED", applied: "no" });
  }
});

test("a token file is rotated without a failed call", TIMEOUT, async () => {
  const tokenFile = join(cluster.dir, "token");
  const old = await newToken();
  writeFileSync(tokenFile, `\ufeff${old}\n`);
  const [rotating, fixed] = [await connect({ certs, tokenFile }), await connect({ certs, token: old })];
  await rotating.put("registers", "shop/a", "one");
  writeFileSync(tokenFile, await newToken());
  await access("token", "checkout", "--revoke", createHash("sha256").update(old).digest("hex").slice(0, 8));
  await eventually(() => failure(fixed.get("registers", "shop/a"), { reason: "UNAUTHENTICATED" }));
  await rotating.put("registers", "shop/a", "two");
});

test("discovery needs the status permission", TIMEOUT, async () => {
  await failure(connect({ certs: { ...certs, user: "checkout" }, discover: true }), { kind: "denied" });
  const root = await connect({ certs: { ...certs, user: "root" }, discover: true });
  assert.equal(root.endpoints().length, 1);
});

test("a node with a certificate from another CA is not trusted", TIMEOUT, async () => {
  await cluster.run("certs", "create", "--topology", "topology.toml", "other");
  let loads = 0;
  const client = await connect({ certs: { dir: join(cluster.dir, "other") }, token: () => `secret${++loads}` });
  const error = await failure(client.put("registers", "shop/a", "one"), { reason: "UNREACHABLE", applied: "no" });
  assert.match(error.message, /certificate/);
  assert.equal(loads, 1, "the token was loaded for an untrusted connection");
});

test("unusable credentials fail when the client is created", TIMEOUT, async () => {
  const missing = join(cluster.dir, "missing");
  await failure(connect({}), { reason: "INVALID", field: "certs" });
  await failure(connect({ certs: { dir: missing } }), { reason: "INVALID", field: "certs" });
  await failure(connect({ certs: { ...certs, user: "missing" } }), { reason: "INVALID", field: "certs" });
  await failure(connect({ certs, tokenFile: missing }), { reason: "INVALID", field: "token" });
  await failure(connect({ certs, token: "two words" }), { reason: "INVALID", field: "token" });
  await failure(connect({ certs, token: () => Promise.reject(new Error("locked")) }), { field: "token" });
});

test("a certificate for another address is not trusted", TIMEOUT, async (t) => {
  const read = (extension: string) => readFileSync(join(cluster.certs, `us-east-1.${extension}`));
  const node = await FakeNode.start("us-east-1", { cert_chain: read("crt"), private_key: read("key") }, "127.0.0.2");
  t.after(() => node.stop());
  const client = await connect({ certs, endpoints: [node.url] });
  assert.match((await failure(client.get("registers", "a"))).message, /not valid for 127\.0\.0\.2/);
});
