// The boundary of a public method: it checks the options, and makes errors name the call as the user wrote it.

import { amend, HansaError, invalid, type Origin } from "./errors.js";
import { checkOptions, SHAPES, type Shape, type ShapeName } from "./options.js";

/** The calls whose first argument is not a keyspace. */
const WITHOUT_KEYSPACE = /^(connect|export|consumers|\w+Consumer|\w+Keyspaces)$/;

type Method<This, Args extends unknown[], Result> = (this: This, ...args: Args) => Result;

/** Decorates a method that returns a promise. */
export function asyncCall<This, Args extends unknown[], Result>(
  method: Method<This, Args, Promise<Result>>,
  { name }: { name: ShapeName },
): Method<This, Args, Promise<Result>> {
  return async function (...args) {
    try {
      checkArguments(name, args);
      return await method.apply(this, args);
    } catch (error) {
      throw attribute(error, originOf(name, args));
    }
  };
}

/** Decorates a method that sends nothing yet. Its result must attribute its own errors. */
export function syncCall<This, Args extends unknown[], Result>(
  method: Method<This, Args, Result>,
  { name }: { name: ShapeName },
): Method<This, Args, Result> {
  return function (...args) {
    try {
      checkArguments(name, args);
      return method.apply(this, args);
    } catch (error) {
      throw attribute(error, originOf(name, args));
    }
  };
}

/** Runs work whose errors belong to a call. */
export async function asPartOf<T>(origin: Origin, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    throw attribute(error, origin);
  }
}

/** Like `asPartOf`, for work that does not wait. */
export function asSyncPartOf<T>(origin: Origin, work: () => T): T {
  try {
    return work();
  } catch (error) {
    throw attribute(error, origin);
  }
}

/** Adds the call to an error, unless the error already belongs to a call. */
export function attribute(error: unknown, origin: Origin): unknown {
  if (!(error instanceof HansaError) || error.call !== undefined) return error;
  return amend(error, { ...origin, description: respell(error, origin) });
}

function checkArguments(name: ShapeName, args: unknown[]): void {
  const shape: Shape = SHAPES[name];
  // Only this call has an optional keyspace.
  const listsAll = name === "listIndexes" && (args.length === 0 || (typeof args[0] === "object" && args[0] !== null));
  const at = listsAll ? 0 : (shape.at ?? 0);
  if (!WITHOUT_KEYSPACE.test(name) && !listsAll && (typeof args[0] !== "string" || args[0] === "")) {
    throw invalid("the first argument must be the name of a keyspace", "keyspace");
  }
  if (args[at] !== undefined || name === "connect") checkOptions(name, args[at]);
  if (args.slice(at + 1).some((it) => it !== undefined)) {
    throw invalid(`too many arguments: pass all options in one object, as argument ${at + 1}`, "options");
  }
  if (shape.coversKeyspace && args.length > at && args[at] === undefined) {
    throw invalid(
      "the options are undefined: pass an object, or leave them out to cover the whole keyspace",
      "options",
    );
  }
}

function originOf(call: ShapeName, [first, second]: unknown[]): Origin {
  const inSpec = call === "createConsumer" ? (second as { keyspace?: unknown } | undefined)?.keyspace : undefined;
  const keyspace = WITHOUT_KEYSPACE.test(call) ? inSpec : first;
  return { call, keyspace: typeof keyspace === "string" ? keyspace : undefined };
}

/** The arguments whose name is not their request field in camel case. `CALL.FIELD` applies to one call. */
const ARGUMENTS = new Map([
  ["expect_absent", "ifAbsent"],
  ["expect_etag", "ifEtag"],
  ["expect_value", "ifValue"],
  ["unless_etag", "etag"],
  ["session_token", "token"],
  ["request_id", "repeat"],
  ["answer_ms", "answerWithinMs"],
  ["time_ms", "from"],
  ["increment.increment", "by"],
  ["add.add", "element"],
  ["remove.remove", "element"],
  ["turn.turn", "enabled"],
  ["fields.sort_prefix", "sort"],
  ["scan.slices", "slice"],
  ["lock.ttl_ms", "leaseMs"],
  ["lock.value", "owner"],
  ["withLock.ttl_ms", "leaseMs"],
  ["withLock.value", "owner"],
  ["rewindConsumer.from", "to"],
  ["rewindConsumer.time_ms", "to"],
]);

/** The request fields that a node's advice mentions. */
const ADVISED =
  /^((key|sort)_prefix|page_(size|token)|ack_regions|(ttl|max_staleness)_ms|without_parts|expect_etag|start_after|map_field|order_unencrypted|require_(json|types)|keep_ttl|default_level)$/;

/** Replaces the request fields that a node names with the arguments from which they came. */
function respell({ description, field = "" }: HansaError, { call, keyspace }: Origin): string {
  // This error already has the caller's spelling.
  if (description.includes(`option \`${field}\``)) return description;
  // Without quotes, a single word is prose, unless it introduces the message.
  return description.replace(/`([^`]*)`|\b[a-z]+(?:[._][a-z]+)+\b|^[a-z]+(?=:)/g, (text, quoted?: string) => {
    const word = quoted ?? text;
    if (word === keyspace || !(word === field || field.endsWith(`.${word}`) || ADVISED.test(word))) return text;
    const name = word.replace(/^(options|range|create)\./, "");
    const camel = name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
    return `\`${ARGUMENTS.get(`${call}.${name}`) ?? ARGUMENTS.get(name) ?? camel}\``;
  });
}
