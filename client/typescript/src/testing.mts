// The entry point of `hansa-client/testing` for `import`. See index.mts.

export { TestDatabase, testNode } from "./testing.js";
export type * from "./testing.js";
