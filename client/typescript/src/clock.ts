// The SDK's timers and clocks. Test frameworks replace the global ones, but deadlines and leases must follow the real time.

export { performance } from "node:perf_hooks";
export { clearInterval, clearTimeout, setInterval, setTimeout } from "node:timers";
export { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

/** No module exports the wall clock, so this keeps the one that is global when the package loads. */
export const wallClock: { now(): number } = Date;
