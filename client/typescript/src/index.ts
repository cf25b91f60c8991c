// The Hansa SDK for Node.js. Reading order:
//
// 1. client.ts, operations.ts, session.ts, batch.ts, changes.ts, consumer.ts, indexes.ts, keyspaces.ts, lock.ts, transact.ts
//    and transaction.ts are the public API. calls.ts and options.ts check its arguments. worker.ts and acks.ts serve
//    consumer.ts.
// 2. execute.ts runs one call. retry.ts and request-ids.ts keep a write from being applied twice.
// 3. router.ts orders the endpoints, endpoint.ts tracks their health, and discovery.ts finds more of them.
// 4. pipe.ts sends requests over a gRPC connection from connection.ts. dial.ts has its credentials, and liveness.ts monitors it.
// 5. testing.ts is a separate entry point for the tests of applications. test-node.ts starts its node.

export {
  BATCH_ITEMS_MAX,
  BatchWriteError,
  type BatchItem,
  type BatchWriteOptions,
  type BatchWritten,
  type ItemWritten,
} from "./batch.js";
export { Client } from "./client.js";
export { HansaError, type Applied, type ErrorKind } from "./errors.js";
export { jsonReplacer } from "./json.js";
export { RetryAfter, type Handler } from "./worker.js";
export type { ChangePage, Changes, ChangesOptions, Start, StreamLevel, WatchOptions } from "./changes.js";
export type { Certs, ClientOptions, ConnectOptions, EndpointInfo } from "./config.js";
export type {
  Consumer,
  ConsumerOptions,
  ConsumerSpec,
  ConsumerStatus,
  Delivery,
  Failed,
  PullOptions,
  RunOptions,
} from "./consumer.js";
export type { IndexField, IndexInfo, IndexNode, IndexSpec, IndexVerification } from "./indexes.js";
export type { KeyspaceInfo, KeyspaceSpec, KeyspaceType } from "./keyspaces.js";
export type { Lock, LockOptions } from "./lock.js";
export type { Operations } from "./operations.js";
export type { Pages } from "./pages.js";
export type { Session } from "./session.js";
export type {
  CommitOptions,
  Committed,
  Item,
  Transact,
  TransactionLevel,
  TransactionOptions,
  ValueOptions,
} from "./transact.js";
export type { Transaction } from "./transaction.js";
export type * from "./types.js";
