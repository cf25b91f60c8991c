import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";

import { Cluster, ENVIRONMENT, oneNode } from "./cluster.js";
import { TIMEOUT } from "./support.js";

test("the quick start prints its documented output and exits", TIMEOUT, async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  await cluster.start(oneNode({ registers: "register", profiles: "register", counters: "counter", carts: "set" }));
  const readme = readFileSync(new URL("../README.md", import.meta.resolve("hansa-client")), "utf8");
  const block = (language: string) => readme.split("```" + language + "\n")[1]?.split("```")[0] ?? assert.fail();
  const { stdout, stderr } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", block("js")], {
    env: { ...ENVIRONMENT, HANSA_URL: cluster.first.url },
    signal: t.signal,
  });
  assert.deepEqual({ stdout, stderr }, { stdout: block("text"), stderr: "" });
});
