// The entry point for `import`. The package is compiled to CommonJS, so `import` and `require` share one copy of each class.

export { BATCH_ITEMS_MAX, BatchWriteError, Client, HansaError, jsonReplacer, RetryAfter } from "./index.js";
export type * from "./index.js";
