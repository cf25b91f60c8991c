// The SDK's timers and clocks. Deadlines and leases must follow the real time, like the node, so no other module may use the
// global ones. Test frameworks replace those, and also the exports of `node:timers`, so this module keeps the originals.

import { performance as hostPerformance } from "node:perf_hooks";
import timers from "node:timers";
import { runInNewContext } from "node:vm";

/** A setup file of Vitest can install fake timers before the package loads. Their clock has the originals. */
function real<Name extends keyof typeof timers>(name: Name): (typeof timers)[Name] {
  const { clock } = timers[name] as { clock?: Record<string, (typeof timers)[Name]> };
  return clock?.[`_${name}`] ?? timers[name];
}

export const setTimeout = real("setTimeout");
export const clearTimeout = real("clearTimeout");
export const setInterval = real("setInterval");
export const clearInterval = real("clearInterval");
const setImmediate = real("setImmediate");

export const performance = { now: hostPerformance.now.bind(hostPerformance) };
/** No module exports the wall clock, but every new context has an unchanged one. */
export const wallClock = runInNewContext("Date") as { now(): number };

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(() => resolve(), ms));
}

/** Lets the event loop handle its I/O. */
export function nextTurn(): Promise<void> {
  return new Promise((resolve) => setImmediate(() => resolve()));
}
