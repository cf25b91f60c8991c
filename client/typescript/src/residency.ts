// Keeps a request from being sent to a region that may not have its rows. A node there would reject the request, but the key
// and the value would already have left the allowed regions.

import { HansaError } from "./errors.js";
import type { Hello, Home } from "./generated/hansa/v1/kv_pb.js";
import { EMPTY, type RequestBody } from "./wire.js";

/** Returns an error if the request must not go to the node that sent this handshake. */
export function checkResidency(hello: Hello, body: RequestBody): HansaError | undefined {
  if (body.case === "consumers" || body.case === "indexes") return undefined;
  if (body.case !== "transact")
    return checkKeys(hello, body.value.keyspace, (homes) => keysOf(body, homes, hello.region));
  for (const { keyspace, key } of body.value.items) {
    const error = checkKeys(hello, keyspace, () => [key]);
    if (error) return error;
  }
  return undefined;
}

function checkKeys(hello: Hello, keyspace: string, keys: (homes: Home[]) => Uint8Array[]): HansaError | undefined {
  const homes = hello.homes.filter((it) => it.keyspace === keyspace);
  if (homes.length === 0) return undefined;
  homes.sort((a, b) => b.prefix.length - a.prefix.length);
  for (const key of keys(homes)) {
    const regions = homes.find((it) => startsWith(key, it.prefix))?.regions ?? [];
    if (regions.length > 0 && !regions.includes(hello.region)) {
      const description = `these keys of \`${keyspace}\` are served only in ${regions.join(", ")}: connect to a node there`;
      return new HansaError({ kind: "denied", applied: "no", reason: "RESIDENCY", description, regions });
    }
  }
  return undefined;
}

function keysOf(
  body: Exclude<RequestBody, { case: "consumers" | "indexes" | "transact" }>,
  homes: Home[],
  region: string,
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
    case "queryIndex": {
      if (body.value.startAfter) return [body.value.startAfter.key];
      // Only a node knows which parts an index covers, so any region that serves a part may get the query.
      return homes.some((it) => it.regions.length === 0 || it.regions.includes(region)) ? [] : [EMPTY];
    }
    case "scan": {
      const { key, keyPrefix, pageToken, startAfter } = body.value;
      if (startAfter) return [key, startAfter.key].filter((it) => it.length > 0);
      if (key.length > 0) return [key];
      const hasParts = homes.some((it) => it.prefix.length > keyPrefix.length && startsWith(it.prefix, keyPrefix));
      // Only a node knows which part a later page belongs to.
      return hasParts && pageToken.length > 0 ? [] : [keyPrefix];
    }
    default:
      return [body.value.key];
  }
}

export function startsWith(key: Uint8Array, prefix: Uint8Array): boolean {
  return Buffer.compare(key.subarray(0, prefix.length), prefix) === 0;
}
