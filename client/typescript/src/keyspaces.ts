// The calls that manage keyspaces. They use the `Admin` service instead of an endpoint's stream, and are idempotent, so any
// attempt can be repeated at any node.

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { performance } from "./clock.js";
import type { Endpoint } from "./endpoint.js";
import { amend, HansaError, invalid, unreachable } from "./errors.js";
import * as pb from "./generated/hansa/v1/admin_pb.js";
import { text } from "./indexes.js";
import { exactOptions } from "./options.js";
import { DEADLINE_MAX_MS, type Router } from "./router.js";
import { Interrupted, jitter, Scope } from "./scope.js";
import type { CallOptions } from "./types.js";
import * as wire from "./wire.js";

/** A change can wait for other changes, for transactions and for the other nodes. */
const CHANGE_WITHIN_MS = 30_000;
/** The pause between two passes over the endpoints. */
const PAUSE_MS = 250;

export type KeyspaceType = "register" | "counter" | "quota" | "set" | "distinct" | "multi" | "map" | "bundle";

/** The definition of a keyspace. An omitted setting has its default in a new keyspace, and is not compared with an existing one. */
export interface KeyspaceSpec {
  /** 1 to 64 characters from a-z, 0-9, `-`, `_` and `.`, starting with a letter or digit. */
  name: string;
  type: KeyspaceType;
  /** The default time to live, at least 1000. By default, values do not expire. */
  ttlMs?: number | undefined;
  /**
   * The level of requests that do not specify one. The default is `strong`, except that it is `session` for a quota, and
   * `regional` with `quorum: "region"`.
   */
  defaultLevel?: "eventual" | "session" | "regional" | "strong" | undefined;
  /** With `strong_only`, the keyspace rejects writes at the levels eventual and session. */
  mixing?: "strong_wins" | "strong_only" | undefined;
  /** With `region`, a register keyspace offers level regional in place of level strong. */
  quorum?: "global" | "region" | undefined;
  /** The regions that store the keyspace. The default is all regions. */
  regions?: readonly string[];
  /** The number of replicas in each region. The default is 3, or fewer if the regions do not have enough nodes. */
  replicas?: number | undefined;
  /** The default is 64. */
  shards?: number | undefined;
}

/** An existing keyspace. Its settings can have values that only a topology file or a newer version can set. */
export interface KeyspaceInfo {
  name: string;
  type: string;
  ttlMs: number | undefined;
  defaultLevel: string;
  mixing: string;
  quorum: "global" | "region";
  regions: string[];
  replicas: number;
  shards: number;
}

/** @internal */
export function definition(given: KeyspaceSpec): pb.KeyspaceDefinition {
  const spec = exactOptions("a keyspace", [given]);
  return create(pb.KeyspaceDefinitionSchema, {
    name: text(spec.name, "name"),
    type: text(spec.type, "type"),
    ttlMs: wire.ttl(spec.ttlMs),
    defaultLevel: text(spec.defaultLevel ?? "", "defaultLevel"),
    mixing: text(spec.mixing ?? "", "mixing"),
    quorum: text(spec.quorum ?? "", "quorum"),
    regions: spec.regions === undefined ? [] : regions(spec.regions),
    replicas: wire.count(spec.replicas, "replicas"),
    shards: wire.count(spec.shards, "shards"),
  });
}

/** The wire format would read an empty list as all regions. */
function regions(list: readonly string[]): string[] {
  const given = names(list, "regions");
  if (given.length > 0) return given;
  throw invalid("`regions` is empty: name at least one region, or leave the option out to use all regions", "regions");
}

/** @internal */
export function names(list: readonly string[], argument: string): string[] {
  return wire.list(list, argument).map((it, index) => text(it, `${argument}[${index}]`));
}

/** @internal Removing a TTL must be explicit, so `undefined` is an error. */
export function newTtl(ms: number | null): bigint {
  if (ms === undefined) throw invalid("`ttlMs` is undefined: pass a time, or `null` to remove the TTL", "ttlMs");
  return wire.ttl(ms ?? undefined) ?? 0n;
}

/** @internal */
export function info(it: pb.KeyspaceInfo): KeyspaceInfo {
  const { name, type, defaultLevel, mixing, regions, replicas, shards } = it;
  const [ttlMs, quorum] = [Number(it.ttlMs) || undefined, it.regional ? "region" : "global"] as const;
  return { name, type, ttlMs, defaultLevel, mixing, quorum, regions, replicas, shards };
}

/** @internal */
export function topology(router: Router, options: CallOptions): Promise<pb.TopologyReply> {
  return atAnyNode(router, options, 0, (endpoint, scope) => endpoint.topology(scope));
}

/** @internal */
export async function change(
  router: Router,
  request: MessageInitShape<typeof pb.ChangeKeyspacesRequestSchema>,
  options: CallOptions,
): Promise<void> {
  const graceMs = options.deadlineMs === undefined ? CHANGE_WITHIN_MS : 0;
  await atAnyNode(router, options, graceMs, (endpoint, scope, sending) =>
    endpoint.admin(pb.Admin.method.changeKeyspaces, request, scope, sending),
  );
}

/**
 * Tries one endpoint after another. No attempt starts after the deadline, but the last one gets `graceMs` more. An attempt calls
 * `sending` before it sends a change.
 */
async function atAnyNode<T>(
  router: Router,
  { deadlineMs = router.deadlineMs, signal }: CallOptions,
  graceMs: number,
  attempt: (endpoint: Endpoint, scope: Scope, sending: () => void) => Promise<T>,
): Promise<T> {
  const timeoutMs = wire.duration(deadlineMs, "deadlineMs", 1, DEADLINE_MAX_MS);
  const until = performance.now() + timeoutMs;
  const whole = new Scope(router.calls, { signal, timeoutMs: timeoutMs + graceMs });
  const starting = new Scope(whole, { timeoutMs });
  let reported = unreachable("no endpoint could be reached before the deadline");
  /** The changes that have been sent, and not rejected. */
  let [unresolved, attempts] = [0, 0];
  try {
    for (let mayRetry = true; mayRetry;) {
      mayRetry = false;
      for (const endpoint of router.order()) {
        const before = unresolved;
        try {
          attempts += 1;
          await starting.wait(endpoint.connect());
          // The handshake may have revealed a region that the client must not use.
          if (router.mayUse(endpoint.region)) return await attempt(endpoint, whole, () => (unresolved += 1));
        } catch (error) {
          if (!(error instanceof HansaError)) throw error;
          if (error.applied === "no") unresolved = before;
          const isTemporary = error.temporary || error.kind === "indeterminate";
          mayRetry ||= isTemporary;
          // The answer of a node says more than a failed connection.
          if (error.kind !== "unreachable" || reported.kind === "unreachable") {
            reported = amend(error, { endpoint: endpoint.url });
          }
          if (!isTemporary && !["NOT_SERVED", "WRONG_ENDPOINT"].includes(error.reason)) throw reported;
        }
      }
      mayRetry &&= performance.now() + PAUSE_MS < until;
      if (mayRetry) await starting.sleep(jitter(PAUSE_MS));
    }
    throw reported;
  } catch (thrown) {
    const applied = unresolved > 0 ? "maybe" : "no";
    if (thrown instanceof Interrupted && thrown.why !== "deadline") throw thrown.toError(applied);
    if (!(thrown instanceof Interrupted || thrown instanceof HansaError)) throw thrown;
    const error = thrown instanceof HansaError ? thrown : reported;
    if (applied === "no") throw amend(error, { attempts });
    const [reason, why] =
      thrown instanceof HansaError
        ? ["UNKNOWN_OUTCOME", `${error.description} (${error.reason})`]
        : ["DEADLINE_EXCEEDED", "the deadline passed before the outcome was known"];
    const description = `${why}: the change may have been applied, and is safe to repeat`;
    throw amend(error, { kind: "indeterminate", applied, reason, description, attempts });
  } finally {
    whole.end();
  }
}
