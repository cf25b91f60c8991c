// Keeps a request from being sent to a region that may not have its rows. A node there would reject the request, but the key
// and the value would already have left the allowed regions.

import { amend, HansaError } from "./errors.js";
import type { BatchWriteRequest, Hello, Home, QueryIndexRequest } from "./generated/hansa/v1/kv_pb.js";
import { EMPTY, type RequestBody } from "./wire.js";

/** Returns an error if the request must not go to the node that sent this handshake. */
export function checkResidency(hello: Hello, body: RequestBody): HansaError | undefined {
  if (body.case === "consumers" || body.case === "indexes") return undefined;
  if (body.case === "queryIndex") return checkIndexQuery(hello, body.value);
  if (body.case === "batchWrite") return checkBatchWrite(hello, body.value);
  if (body.case !== "transact") return checkKeys(hello, body.value.keyspace, (homes) => keysOf(body, homes));
  for (const { keyspace, key } of body.value.items) {
    const error = checkKeys(hello, keyspace, () => [key]);
    if (error) return error;
  }
  return undefined;
}

/** The client does not know which fields of an index are the partition key, so it treats every value of a query as one. */
function checkIndexQuery(hello: Hello, query: QueryIndexRequest): HansaError | undefined {
  const { keyspace, match, order, prefix, range, startAfter } = query;
  const start = startAfter ? [startAfter.key, ...startAfter.order] : [];
  const bounds = [range?.lower.value ?? EMPTY, range?.upper.value ?? EMPTY];
  const values = [...match, ...order, prefix, ...bounds, ...start].filter((it) => it.length > 0);
  if (values.length === 0) {
    // Only a node knows which parts an index covers, so any region that serves a part may get the query.
    return checkKeys(hello, keyspace, (homes) => (homes.some((it) => allows(hello, it.regions)) ? [] : [EMPTY]));
  }
  const error = checkKeys(hello, keyspace, () => values);
  if (!error) return undefined;
  const problem = `a value of this query could be a key of \`${keyspace}\` that must stay in ${error.regions.join(", ")}`;
  const fix = "connect to a node there, and query the parts of other regions by their own names";
  return amend(error, { description: `${problem}: ${fix}` });
}

function checkKeys(hello: Hello, keyspace: string, keys: (homes: Home[]) => Uint8Array[]): HansaError | undefined {
  const regions = restrictions(hello, keyspace, keys).find((it) => !allows(hello, it));
  return regions && servedElsewhere(keyspace, regions);
}

function checkBatchWrite(hello: Hello, { keyspace, items }: BatchWriteRequest): HansaError | undefined {
  const all = restrictions(hello, keyspace, () => items.map((it) => it.key));
  if (all.every((it) => allows(hello, it))) return undefined;
  const common = all.reduce((regions, next) => regions.filter((it) => next.includes(it)));
  if (common.length > 0) return servedElsewhere(keyspace, common);
  return denied("no region may serve all keys of the batch: send a separate batch for each region's keys", []);
}

/** Returns the allowed regions of each key that is restricted. */
function restrictions(hello: Hello, keyspace: string, keys: (homes: Home[]) => Uint8Array[]): string[][] {
  const homes = hello.homes.filter((it) => it.keyspace === keyspace);
  if (homes.length === 0) return [];
  homes.sort((a, b) => b.prefix.length - a.prefix.length);
  return keys(homes)
    .map((key) => homes.find((it) => startsWith(key, it.prefix))?.regions ?? [])
    .filter((it) => it.length > 0);
}

function servedElsewhere(keyspace: string, regions: string[]): HansaError {
  const problem = `these keys of \`${keyspace}\` are served only in ${regions.join(", ")}`;
  return denied(`${problem}: connect to a node there`, regions);
}

function denied(description: string, regions: string[]): HansaError {
  return new HansaError({ kind: "denied", applied: "no", reason: "RESIDENCY", description, regions });
}

function allows(hello: Hello, regions: string[]): boolean {
  return regions.length === 0 || regions.includes(hello.region);
}

function keysOf(
  body: Exclude<RequestBody, { case: "batchWrite" | "consumers" | "indexes" | "queryIndex" | "transact" }>,
  homes: Home[],
): Uint8Array[] {
  switch (body.case) {
    case "batchGet":
      return body.value.keys.map((it) => it.key);
    case "overlap":
      return [body.value.key, body.value.otherKey];
    case "pull":
    case "ack":
      return [EMPTY];
    case "changes":
      return [body.value.key.length > 0 ? body.value.key : body.value.keyPrefix];
    case "scan": {
      const { key, keyPrefix, pageToken, startAfter } = body.value;
      if (startAfter) {
        const otherPrefix = startsWith(startAfter.key, keyPrefix) ? EMPTY : keyPrefix;
        return [key, startAfter.key, otherPrefix].filter((it) => it.length > 0);
      }
      if (key.length > 0) return [key];
      const hasParts = homes.some((it) => it.prefix.length > keyPrefix.length && startsWith(it.prefix, keyPrefix));
      // Only a node knows which part a later page belongs to.
      return hasParts && pageToken.length > 0 ? [] : [keyPrefix];
    }
    default:
      return [body.value.key];
  }
}

function startsWith(key: Uint8Array, prefix: Uint8Array): boolean {
  return Buffer.compare(key.subarray(0, prefix.length), prefix) === 0;
}
