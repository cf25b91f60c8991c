// The entry point for `import`. The package is compiled to CommonJS, so `import` and `require` share one copy of each class.

export { Client, HansaError, jsonReplacer } from "./index.js";
export type * from "./index.js";
