import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

import { HansaError } from "hansa-client";

/** Time limits that only a hang exceeds, even on a heavily loaded machine. */
export const PATIENT = { deadlineMs: 30_000, connectTimeoutMs: 30_000, keepaliveTimeoutMs: 30_000 };
export const TIMEOUT = { timeout: 180_000 };

type Clock = { now(): number };
/** The SDK's own clocks, which a test must mock to simulate a pause. */
export const clocks = createRequire(createRequire(import.meta.url).resolve("hansa-client"))("./clock.js") as {
  performance: Clock;
  wallClock: Clock;
};

/** Repeats a check until it does not throw. After the time limit, fails with the check's last error. */
export async function eventually<T>(check: () => T | Promise<T>, limitMs = 60_000): Promise<T> {
  const until = performance.now() + limitMs;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > until) throw error;
    }
    await sleep(25);
  }
}

/** Checks that a call fails with these error properties, and returns the error. */
export async function failure(call: Promise<unknown>, expected: Partial<HansaError> = {}): Promise<HansaError> {
  const error = await call.then(
    () => assert.fail("the call succeeded"),
    (thrown: unknown) => thrown,
  );
  if (!(error instanceof HansaError)) throw error;
  for (const [name, value] of Object.entries(expected)) {
    assert.deepEqual(error[name as keyof HansaError], value, `unexpected ${name}: ${error.message}`);
  }
  return error;
}
