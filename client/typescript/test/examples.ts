// Uses the package as a new user does, against `hansa demo`: the documented examples, CommonJS, Jest and Vitest.
//
//   node examples.js MANUAL README
//
// `ci` runs this in a project that has installed the package, with `tsc`, `jest` and `vitest` on the PATH.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import { BINARY, ENVIRONMENT, startDemo } from "./cluster.js";

const [manual = "", readme = ""] = process.argv.slice(2).map((it) => readFileSync(it, "utf8"));

function blocks(page: string, language: string): string[] {
  const found = [...page.matchAll(/^```(\w*)\n([^]*?)^```$/gm)].filter((it) => it[1] === language);
  assert.ok(found.length > 0, `no example in ${language}`);
  return found.map((it) => it[2] ?? "");
}

const JEST_FILES = ["fixture-commonjs.test.cts", "fixture-module.test.mts"];

const BOTH_FORMS = `
for (const name of ["hansa-client", "hansa-client/testing"]) {
  import(name).then((imported) => require("node:assert").deepStrictEqual({ ...imported }, { ...require(name) }));
}`;

/** Only compiled. The types must reject `undefined` where it would widen a call, and accept it elsewhere. */
const MISSING_VALUES = `
import type { Client } from "hansa-client";
export function calls(client: Client, text: string | undefined, etag: Buffer | undefined, ms: number | undefined) {
  // @ts-expect-error
  client.scan("k", { key: text });
  // @ts-expect-error
  client.scan("k", undefined);
  // @ts-expect-error
  client.query("k", "a", { lt: text });
  // @ts-expect-error
  client.watch("k", { keyPrefix: text });
  // @ts-expect-error
  client.listIndexes(text);
  // @ts-expect-error
  client.clear("k", "a", { sort: text });
  // @ts-expect-error
  client.delete("k", "a", { context: etag });
  // @ts-expect-error
  client.atomic("k", "a", [], { ifEtag: etag });
  client.put("k", "a", "v", { sort: text, context: etag, ttlMs: ms, repeat: text, deadlineMs: ms });
  client.query("k", "a", { pageToken: text, limit: ms });
}`;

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
}, 120000);`;

/** A test of the fixture and the client under all the fake timers of a framework, which `api` names. */
const underFakeTimers = (api: string) => `
import { Client } from "hansa-client";
import { useUnderFakeTimers } from "./out/frozen-time.cjs";
test("fake timers are ignored", async () => {
  ${api}.useFakeTimers();
  const own = await TestDatabase.create([{ name: "rows", type: "register" }], { fixedNames: true });
  await useUnderFakeTimers(Client.connect, own.node.endpoint, "rows", () => ${api}.advanceTimersByTime(3600000));
  await own.close();
});`;

test("the installed package works against the demo", { timeout: 600_000 }, async (t) => {
  const env = { ...ENVIRONMENT, HANSA_BIN: BINARY } as NodeJS.ProcessEnv;
  const run = (program: string, ...args: string[]) =>
    new Promise<{ stdout: string; stderr: string }>((resolve, reject) => {
      execFile(program, args, { env, signal: t.signal }, (error, stdout, stderr) =>
        error ? reject(new Error(`${error.message}\n${stdout}`)) : resolve({ stdout, stderr }),
      );
    });
  const [connect, ...tasks] = blocks(manual, "ts");
  const fixture = tasks.pop() ?? "";
  assert.match(fixture, /TestDatabase/);
  const programs = new Map([
    ...tasks.map((it, index) => [`example-${index + 1}.mts`, `${connect}${it}await client.close();`] as const),
    ...blocks(manual, "js").map((it, index) => [`commonjs-${index + 1}.cjs`, it] as const),
  ]);
  for (const [file, text] of programs) writeFileSync(file, text);
  writeFileSync("start.mjs", blocks(readme, "js").join(""));
  writeFileSync("client.test.js", JEST);
  writeFileSync("fixture.spec.mts", `${fixture}import { vi } from "vitest";${underFakeTimers("vi")}`);
  writeFileSync("early.mjs", 'import { vi } from "vitest"; vi.useFakeTimers();');
  writeFileSync("early.config.mjs", 'export default { test: { setupFiles: "./early.mjs", pool: "threads" } };');
  // Jest runs the compiled files. Its own types are not installed in this project.
  const forJest = `// @ts-nocheck\n${fixture.replace(/.*"vitest";/, "")}${underFakeTimers("jest")}`.replace(
    "./out/",
    "./",
  );
  writeFileSync("fixture-commonjs.test.cts", forJest);
  writeFileSync("fixture-module.test.mts", `${forJest}import { jest } from "@jest/globals";`);
  copyFileSync(new URL("../../frozen-time.ts", import.meta.url), "frozen-time.cts");
  const strict = ["--strict", "--target", "es2022", "--module", "nodenext", "--checkJs", "--outDir", "out"];
  writeFileSync("missing-values.mts", MISSING_VALUES);
  const files = ["start.mjs", "frozen-time.cts", "missing-values.mts", ...programs.keys(), ...JEST_FILES];
  await run("tsc", ...strict, "--exactOptionalPropertyTypes", ...files);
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
  const jest = ["--cacheDirectory", `${process.cwd()}/jest-cache`, "--testTimeout", "120000", "--runInBand"];
  await t.test("Jest needs no configuration", async () => {
    await run("jest", ...jest, "--testPathPatterns", "client.test.js", "out/fixture-commonjs");
  });
  await t.test("Vitest needs no configuration, and can install its fake timers before the package loads", async () => {
    const vitest = ["run", "fixture.spec", "--testTimeout", "120000", "--hookTimeout", "120000"];
    await run("vitest", ...vitest);
    await run("vitest", ...vitest, "--config", "early.config.mjs");
  });
  await t.test("Jest can use ES modules, and install its fake timers before the package loads", async () => {
    env.NODE_OPTIONS = "--experimental-vm-modules";
    await run(
      "jest",
      ...jest,
      "--config",
      '{"fakeTimers": {"enableGlobally": true}}',
      "--testPathPatterns",
      "out/fixture-module",
    );
  });
});
