// Uses the package as a new user does, against `hansa demo`: the documented examples, CommonJS and Jest.
//
//   node examples.js MANUAL README
//
// `ci` runs this in a project that has installed the package, with `tsc` and `jest` on the PATH.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import { ENVIRONMENT, startDemo } from "./cluster.js";

const [manual = "", readme = ""] = process.argv.slice(2).map((it) => readFileSync(it, "utf8"));

function blocks(page: string, language: string): string[] {
  const found = [...page.matchAll(/^```(\w*)\n([^]*?)^```$/gm)].filter((it) => it[1] === language);
  assert.ok(found.length > 0, `no example in ${language}`);
  return found.map((it) => it[2] ?? "");
}

const BOTH_FORMS = `
const required = require("hansa-client");
import("hansa-client").then((imported) => {
  require("node:assert").deepStrictEqual({ ...imported }, { ...required });
});`;

const JEST = `
const { Client, HansaError } = require("hansa-client");
test("the client works", async () => {
  const client = await Client.connect({ endpoints: process.env.HANSA_ENDPOINTS, deadlineMs: 30000 });
  try {
    const { etag } = await client.put("profiles", "jest", new Uint8Array([1]), { level: "strong" });
    await client.cas("profiles", "jest", "two", { ifEtag: etag });
    await expect(client.cas("profiles", "jest", "three", { ifEtag: etag })).rejects.toBeInstanceOf(HansaError);
    expect(JSON.stringify(await client.increment("counters", "jest", 2))).toContain('"total":"2"');
    await client.changes("profiles", { from: new Date() }).next();
  } finally {
    await client[Symbol.asyncDispose]();
  }
}, 120000);

test("the client ignores fake timers", async () => {
  jest.useFakeTimers();
  await require("./out/frozen-time.cjs").useUnderFakeTimers(Client.connect, process.env.HANSA_ENDPOINTS, "profiles", () => jest.advanceTimersByTime(3600000));
}, 120000);`;

test("the installed package works against the demo", { timeout: 600_000 }, async (t) => {
  const env = { ...ENVIRONMENT };
  const run = (program: string, ...args: string[]) =>
    new Promise<{ stdout: string; stderr: string }>((resolve, reject) => {
      execFile(program, args, { env, signal: t.signal }, (error, stdout, stderr) =>
        error ? reject(new Error(`${error.message}\n${stdout}`)) : resolve({ stdout, stderr }),
      );
    });
  const [connect, ...tasks] = blocks(manual, "ts");
  const programs = new Map([
    ...tasks.map((it, index) => [`example-${index + 1}.mts`, `${connect}${it}await client.close();`] as const),
    ...blocks(manual, "js").map((it, index) => [`commonjs-${index + 1}.cjs`, it] as const),
  ]);
  for (const [file, text] of programs) writeFileSync(file, text);
  writeFileSync("start.mjs", blocks(readme, "js").join(""));
  writeFileSync("client.test.js", JEST);
  copyFileSync(new URL("../../frozen-time.ts", import.meta.url), "frozen-time.cts");
  const strict = ["--strict", "--target", "es2022", "--module", "nodenext", "--checkJs", "--outDir", "out"];
  await run("tsc", ...strict, "start.mjs", "frozen-time.cts", ...programs.keys());
  env.HANSA_ENDPOINTS = await startDemo(t);

  await t.test("the quick start prints its documented output", async () => {
    assert.deepEqual(await run(process.execPath, "start.mjs"), { stdout: blocks(readme, "text")[0], stderr: "" });
  });
  for (const file of programs.keys()) {
    await t.test(`${file} of the manual runs without a warning`, async () => {
      assert.equal((await run(process.execPath, `out/${file.replace(".mts", ".mjs")}`)).stderr, "");
    });
  }
  await t.test("`import` and `require` return the same classes", async () => {
    await run(process.execPath, "--no-experimental-require-module", "-e", BOTH_FORMS);
  });
  await t.test("Jest needs no configuration", async () => {
    await run("jest", "--cacheDirectory", `${process.cwd()}/jest-cache`);
  });
});
