// The options of every call, and the check that keeps a call from ignoring one of them.
//
// The compiler finds a wrong option only in an object literal of a TypeScript file. A call fails if it does not have an
// option, or if an option that narrows it has no value. An option of another call that cannot change this call's result only
// causes a warning, so that several calls can share one object.

import { isUint8Array } from "node:util/types";

import { invalid } from "./errors.js";
import { isBufferJson } from "./json.js";

export interface Shape {
  /** The position of the options among the call's arguments. */
  at?: number;
  has: readonly string[];
  /** Options that the call does not have, with the value that describes what it does anyway. */
  implied?: Readonly<Record<string, unknown>>;
  /** Set for a configuration, which can have entries of the application. Only these guards and misspellings are errors. */
  guards?: readonly string[];
  /** The guards that only warn, because ignoring their options cannot widen this call. */
  harmless?: readonly string[];
  /** Replaces the advice of a guard. */
  advice?: Readonly<Record<string, string>>;
  /** The options whose absence widens the call. If one is present, it must have a value. */
  narrowing?: readonly string[];
  /** Whether the call covers a whole keyspace without options. An undefined argument in their place is then an error. */
  coversKeyspace?: boolean;
}

const CALL = ["deadlineMs", "signal", "traceparent"];
const READ = [...CALL, "level", "maxStalenessMs", "wishes"];
const WRITE = [...CALL, "level", "ackRegions", "repeat"];
const ROW = ["sort", "field"];
const PAGE = [...READ, "pageSize", "pageToken", "limit"];
const RANGE = [...PAGE, "gte", "gt", "lte", "lt", "descending"];
const FILTER = ["key", "sortPrefix", "keyPrefix", "keysOnly", "fields"];
const WATCH = [...FILTER, "level", "writersOnly", "orderByKey", "ends", "slice", "withoutParts", "signal", "onError"];
/** The other properties of a row or a change, which can be passed as a batch key. */
const RESULT = [
  "value",
  "total",
  "siblings",
  "withheld",
  "etag",
  "expiresAt",
  "kind",
  "registers",
  "current",
  "writtenAt",
  "region",
  "transactionId",
];

/** The options that any call may ignore, because they do not select rows or set a condition. */
const SHARED = [
  ...[...CALL, "ackRegions", "repeat", "pageSize", "keysOnly", "waitMs"],
  ...["writersOnly", "ends", "onError", "concurrency", "answerWithinMs"],
];

const ROW_PROPERTIES = new Set(["key", ...ROW, "element", ...RESULT]);

const every = (guards: string[], advice: string) => Object.fromEntries(guards.map((it) => [it, advice]));
const CONDITIONS = ["ifAbsent", "ifEtag", "ifValue", "conditions", "condition"];
const BOUNDS = ["gte", "gt", "lte", "lt", "range"];
const TTL = ["ttlMs", "keepTtl"];

const OF_WRITES = ["ifAbsent", "ifEtag", "ifValue", "context", "fence", "dryRun", ...TTL, "leaseMs"];
const OF_READS = ["maxStalenessMs", "wishes", "withinMs"];
const OF_LISTS = ["limit", "descending", "pageToken", "keyPrefix", "slice", "currentOnly"];
/** The call takes these as arguments. */
const POSITIONAL = ["keyspace", "key"];
const LIST = { harmless: [...OF_WRITES, "withinMs", "atLeast", "keyspace"] };
const KEYED_LIST = { harmless: [...LIST.harmless, "key"] };
const ROW_READ = {
  harmless: [
    ...[...OF_WRITES, ...OF_LISTS, ...POSITIONAL, ...CONDITIONS, ...BOUNDS],
    ...["from", "prefix", "sortPrefix", "withinMs"],
  ],
};
const ROW_WRITE = { harmless: [...OF_READS, ...OF_LISTS, ...POSITIONAL] };
/** For calls that have no level, and neither return nor store rows. */
const NO_ROWS = { harmless: [...OF_READS, ...OF_LISTS, "level", ...TTL, "leaseMs", "context"] };

const RANGED = ["gte", "gt", "lte", "lt"];
const FILTERED = ["key", "keyPrefix", "sortPrefix", "slice", "fields"];
const BY_FIELD = "use the option `fields` for some fields, or the call `fields` for one map";
const BY_SORT = "use `sortPrefix`, or `get` for one row";
const UPDATE = {
  at: 3,
  has: [...WRITE, ...ROW],
  // An update can have a limit, as a quota does.
  harmless: [...ROW_WRITE.harmless.filter((it) => it !== "limit"), "context"],
  advice: { ttlMs: "set `ttl` on the keyspace, because only a register has its own time to live" },
};
const LOCK = {
  ...ROW_WRITE,
  has: ["leaseMs", "owner", "waitMs", "signal"],
  implied: { level: "strong" },
  advice: {
    ...every(["sort", "field"], "put the whole name of the lock into its key"),
    ...every(CONDITIONS, "to try only once, use `waitMs: 0`"),
    ttlMs: "use `leaseMs`",
    level: "a lock always uses level strong",
  },
};
const IN_SPEC = every(["key", "keyPrefix", "prefix", "level", "from"], "set it in the spec of `createConsumer`");
const IN_WORKER = "set `fields` in the options of `consumer`";
const PER_CALL = ["level", "maxStalenessMs", "wishes", "ackRegions", ...TTL, "leaseMs", "keyPrefix", "prefix"];
const MANAGE = { has: CALL, advice: IN_SPEC, harmless: [...OF_READS, ...TTL, "leaseMs", "context"] };
const MANAGE_INDEX = {
  ...MANAGE,
  advice: every(
    ["filter", "descending", "keyPrefix", "prefix", "field"],
    "only the spec of `createIndex` defines an index",
  ),
};

/** Calls have their method's name. The other entries are objects within a call's arguments. */
export const SHAPES = {
  connect: {
    at: 0,
    has: [
      ...["endpoints", "region", "stayInRegion", "discover", "discoverEveryMs", "certs", "token", "tokenFile"],
      ...["deadlineMs", "connectTimeoutMs", "keepaliveTimeoutMs", "signal"],
    ],
    // An application's configuration has other entries, such as `version`, that mean nothing to a call.
    guards: [...PER_CALL, "region", "stayInRegion"],
    advice: every(PER_CALL, "pass it to each call that needs it"),
  },
  get: {
    ...ROW_READ,
    at: 2,
    has: [...READ, ...ROW, "fields"],
    narrowing: ["fields"],
    advice: every(CONDITIONS, "use `getUnless` for a conditional read"),
  },
  getUnless: { ...ROW_READ, at: 3, has: [...READ, ...ROW, "fields"], narrowing: ["fields"] },
  contains: { ...ROW_READ, at: 3, has: [...READ, ...ROW] },
  batchGet: {
    ...ROW_READ,
    at: 2,
    has: [...READ, "fields"],
    narrowing: ["fields"],
    advice: every([...ROW, "element"], "set it in each key, as in `{ key, sort }`"),
  },
  overlap: { ...ROW_READ, at: 3, has: [...READ, "atLeast"], narrowing: ["atLeast"] },
  scan: {
    ...LIST,
    at: 1,
    has: [...RANGE, ...FILTER, "startAfter", "slice"],
    advice: { sort: BY_SORT, field: BY_FIELD },
    narrowing: [...RANGED, ...FILTERED],
    coversKeyspace: true,
  },
  query: {
    ...KEYED_LIST,
    at: 2,
    has: [...RANGE, "sortPrefix", "keysOnly", "fields", "startAfter"],
    narrowing: [...RANGED, "sortPrefix", "fields"],
    advice: { sort: BY_SORT, field: BY_FIELD, prefix: "use `sortPrefix`" },
  },
  queryIndex: {
    ...LIST,
    at: 3,
    has: [...RANGE, "order", "prefix", "duplicates", "keysOnly", "fields", "startAfter"],
    narrowing: [...RANGED, "order", "prefix", "duplicates", "fields"],
    advice: {
      ...every(
        ["filter", "key", "keyPrefix", "sort", "sortPrefix"],
        "pass the `match` values as the third argument, and narrow the result with `order`, `prefix` or bounds",
      ),
      field: "use `fields`",
    },
  },
  fields: {
    ...KEYED_LIST,
    at: 2,
    has: [...RANGE, "sort", "keysOnly", "fields"],
    narrowing: [...RANGED, "fields"],
    advice: { field: "use `get` or `members` for one field" },
  },
  members: {
    ...KEYED_LIST,
    at: 2,
    has: [...RANGE, ...ROW],
    narrowing: RANGED,
    advice: { prefix: "use `gte` and `lt`" },
  },
  partitionKeys: {
    ...LIST,
    at: 1,
    has: [...PAGE, "keyPrefix"],
    advice: every([...BOUNDS, "prefix", "key"], "use `keyPrefix`"),
    narrowing: ["keyPrefix"],
    coversKeyspace: true,
  },
  put: { ...ROW_WRITE, at: 3, has: [...WRITE, ...ROW, ...TTL, "context"] },
  touch: {
    ...ROW_WRITE,
    at: 2,
    has: [...WRITE, ...ROW, "ttlMs"],
    advice: every(CONDITIONS, "a touch has no condition, and does nothing if the row is absent"),
  },
  delete: {
    at: 2,
    has: [...WRITE, ...ROW, "context"],
    harmless: [...ROW_WRITE.harmless, ...TTL, "leaseMs"],
    narrowing: ["context"],
    advice: every(CONDITIONS, "use `cas` with the value `null` for a conditional delete"),
  },
  clear: {
    at: 2,
    has: [...CALL, "level", "ackRegions", ...ROW],
    harmless: [...OF_READS, ...POSITIONAL, "descending", ...TTL, "leaseMs"],
    advice: {
      ...every([...BOUNDS, "sortPrefix", "prefix", "limit"], "list the rows with `query`, and `delete` each of them"),
      keyPrefix: "list the keys with `partitionKeys`, and `clear` each of them",
      repeat: "it has no request ID, so call it again without `repeat`",
    },
    narrowing: ROW,
  },
  cas: {
    ...ROW_WRITE,
    at: 3,
    has: [...WRITE, ...ROW, ...TTL, "ifAbsent", "ifEtag", "ifValue"],
    advice: every(["condition", "context"], "use `ifAbsent`, `ifEtag` or `ifValue`"),
  },
  increment: UPDATE,
  add: UPDATE,
  remove: UPDATE,
  turn: UPDATE,
  atomic: {
    ...ROW_WRITE,
    at: 3,
    has: [...WRITE, "conditions", "ifEtag", ...TTL],
    advice: { ...every(CONDITIONS, "use `conditions` or `ifEtag`"), sort: "set it in each change" },
    narrowing: ["ifEtag", "conditions"],
  },
  batchWrite: {
    ...ROW_WRITE,
    at: 2,
    has: [...WRITE, "throwOnFailure"],
    advice: every([...CONDITIONS, ...ROW, ...TTL, "context"], "set it in each item"),
  },
  lock: { at: 2, ...LOCK },
  withLock: { at: 3, ...LOCK },
  changes: {
    ...LIST,
    at: 1,
    has: [...WATCH, "from", "currentOnly"],
    advice: { ...every(["pageToken", "range"], "use `from`, as in `from: { cursor }`"), sort: "use `sortPrefix`" },
    narrowing: FILTERED,
    coversKeyspace: true,
  },
  watch: {
    ...LIST,
    at: 1,
    has: WATCH,
    implied: { from: "rows", currentOnly: true },
    advice: { ...every(["pageToken", "from"], "use `changes` to choose the position"), sort: "use `sortPrefix`" },
    narrowing: FILTERED,
    coversKeyspace: true,
  },
  next: { ...LIST, has: ["signal"] },
  consumer: {
    at: 2,
    has: ["answerWithinMs", "fields"],
    narrowing: ["fields"],
    harmless: LIST.harmless.filter((it) => it !== "leaseMs"),
    advice: { ...IN_SPEC, leaseMs: "use `answerWithinMs`" },
  },
  pull: { ...LIST, has: ["max", "waitMs", "signal"], advice: { ...IN_SPEC, limit: "use `max`", field: IN_WORKER } },
  run: {
    ...LIST,
    has: ["concurrency", "signal"],
    advice: { ...IN_SPEC, limit: "use `concurrency`", field: IN_WORKER },
  },
  ack: { ...NO_ROWS, has: CALL },
  extend: { ...NO_ROWS, has: CALL },
  createConsumer: { at: 2, ...MANAGE },
  rewindConsumer: { at: 2, ...MANAGE },
  retryConsumer: { at: 1, ...MANAGE, harmless: [...MANAGE.harmless, "level"] },
  deleteConsumer: { at: 1, ...MANAGE, harmless: [...MANAGE.harmless, "level"] },
  consumers: { at: 0, has: CALL, harmless: OF_WRITES, advice: every(["keyspace", "prefix"], "filter the result") },
  createIndex: { at: 3, ...MANAGE_INDEX },
  listIndexes: { at: 1, ...MANAGE_INDEX },
  verifyIndex: { at: 2, ...MANAGE_INDEX },
  dropIndex: { at: 2, ...MANAGE_INDEX },
  createKeyspaces: {
    at: 1,
    has: CALL,
    advice: every([...TTL, "level"], "set `ttlMs` or `defaultLevel` in each keyspace"),
  },
  listKeyspaces: { at: 0, has: CALL, harmless: OF_WRITES, advice: every(["keyspace", "prefix"], "filter the result") },
  setKeyspaceTtl: { at: 2, has: CALL, advice: { ttlMs: "pass it as the second argument" } },
  dropKeyspaces: { ...NO_ROWS, at: 1, has: CALL },
  purgeKeyspaces: { ...NO_ROWS, at: 1, has: CALL },
  export: { ...NO_ROWS, at: 0, has: ["ahead"] },

  "the consumer's spec": {
    has: [
      ...["keyspace", "keyPrefix", "withoutParts", "currentOnly", "level", "writersOnly"],
      ...["slices", "tries", "deadLetters", "from"],
    ],
    advice: { ...every(["key", "prefix", "sortPrefix", "sort"], "use `keyPrefix`"), field: IN_WORKER },
    narrowing: ["keyPrefix"],
  },
  "an atomic change": {
    has: ["sort", "put", "delete", "increment", "add", "remove"],
    advice: {
      ...every(CONDITIONS, "use the option `conditions` of `atomic`"),
      ...every([...TTL, "level"], "set it in the options of `atomic`"),
      element: "use `add` or `remove`",
    },
  },
  "an atomic condition": {
    has: ["sort", "absent", "value"],
    advice: every(CONDITIONS, "use `absent` or `value`, or the option `ifEtag` of `atomic`"),
  },
  "a batch key": {
    ...ROW_READ,
    has: ["key", ...ROW, "element", ...RESULT],
    advice: every(["level", "maxStalenessMs"], "set it in the options of `batchGet`"),
  },
  "a wish": { ...ROW_READ, has: ["level", "maxStalenessMs", "withinMs"] },
  "a failed delivery": { has: ["delivery", "why", "afterMs"] },
  "an endpoint": { has: ["url", "region"], guards: ["region"] },
  "`field`": { has: ["type", "name"] },
  "`slice`": { has: ["index", "of"] },
  "`from`": { has: ["cursor"] },
  "`certs`": { has: ["dir", "user"], guards: [] },
} satisfies Record<string, Shape>;

export type ShapeName = keyof typeof SHAPES;

const USE_CAS = "use `cas` for a conditional write";
const USE_RANGE = "bounds apply to `query`, `queryIndex`, `scan`, `members` and `fields`";
const USE_LEVEL = "reads and writes take `level`, and only reads take `maxStalenessMs` or `wishes`";

/**
 * The options that a call must not ignore: the option, its spellings in lower case without `_` and `-`, and the advice for a
 * call that does not have it. Without advice, only a misspelling is an error. The first match applies.
 */
const GUARDS: readonly (readonly [option: string, spellings: RegExp, advice?: string])[] = [
  ["ifAbsent", /^((if|expect)?(absent|notexists?|missing)|nx|create(only)?|(no)?overwrite)$/, USE_CAS],
  ["ifEtag", /^((if|expect(ed)?)?(etag|version)|ifmatch)$/, USE_CAS],
  ["ifValue", /^(if|expect(ed)?|old|prev(ious)?)value$/, USE_CAS],
  ["conditions", /^conditions?$/, "use `cas`, or `atomic` in a bundle keyspace"],
  ["condition", /^(if|unless|expect|onlyif|condition|precondition)|^(xx|cas|exists|when)$/, USE_CAS],
  ["context", /^context$/, "only `put` and `delete` replace siblings"],
  ["fence", /^fenc(e|ing)/, "a write does not check fencing numbers, so use `cas`"],
  ["dryRun", /^dryrun$/, "no call has a dry run"],
  ["atLeast", /^atleast$/, "only `overlap` has a minimum"],
  ["keepTtl", /^keepttl/, "`put`, `cas` and `atomic` take `keepTtl`"],
  ["ttlMs", /^(ttl|expir|timetolive|maxage)|^[ep]x(at)?$/, "`put`, `cas` and `atomic` take `ttlMs`"],
  ["leaseMs", /^lease/, "only `lock` and `withLock` have a lease"],
  ["waitMs", /^(wait(ms|for|seconds)?|block(ing)?)$/],
  ["gte", /^\$?(gte|ge)$/, USE_RANGE],
  ["gt", /^\$?gt$/, USE_RANGE],
  ["lte", /^\$?(lte|le)$/, USE_RANGE],
  ["lt", /^\$?lt$/, USE_RANGE],
  ["from", /^(from|since)$/, `${USE_RANGE}, and are named \`gte\`, \`gt\`, \`lte\` and \`lt\``],
  [
    "range",
    /^(range|between|(start|end)(at|key|after|before)?|to|until|before|after|min|max|(lower|upper)(bound)?)$/,
    `${USE_RANGE}, and are named \`gte\`, \`gt\`, \`lte\` and \`lt\``,
  ],
  ["limit", /^(limit|take|first|top|count|max(items|rows|results))$/, "`query` and the other lists take `limit`"],
  ["descending", /^(desc(ending)?|reversed?|order(by)?)$/, "`query`, `members` and `fields` take `descending`"],
  ["pageToken", /^((next)?pagetoken(text)?|cursor|offset|skip)$/, "`query` and the other lists take `pageToken`"],
  ["filter", /^(filter|where|match|pattern)$/, "select rows with the prefixes and bounds of `query` or `scan`"],
  ["duplicates", /^(only)?dup(licate|e)?s?(only)?$/, "only `queryIndex` takes `duplicates`"],
  ["unique", /^(is)?unique$/, "only the spec of `createIndex` takes `unique`"],
  ["keyspace", /^keyspace$/, "pass the keyspace as an argument"],
  ["key", /^(keys?|pk|partition(key)?)$/, "pass the partition key as an argument, as in `query(keyspace, key)`"],
  ["keyPrefix", /^(key|partition)prefix$/, "`scan`, `partitionKeys` and `changes` take `keyPrefix`"],
  ["sortPrefix", /^sort(key)?prefix$/, "`query` and `changes` take `sortPrefix`"],
  ["prefix", /^(prefix|(begins|starts)with)$/, "use `keyPrefix` of `scan`, or `sortPrefix` of `query`"],
  ["sort", /^(sort(key)?|sk|rangekey)$/, "calls for one row, such as `get` and `put`, take `sort`"],
  ["field", /^fields?$/, "calls for one row, such as `get` and `put`, take `field`"],
  ["element", /^(element|member)s?$/, "use `contains`, `add` or `remove` for one element"],
  ["slice", /^slices?$/, "`scan`, `changes` and `watch` take `slice: { index, of }`"],
  ["currentOnly", /^currentonly$/, "`changes` takes `currentOnly`"],
  ["withoutParts", /^withoutparts$/],
  ["writersOnly", /^writersonly$/],
  ["orderByKey", /^orderbykey$/, "`changes` and `watch` take `orderByKey`"],
  ["level", /^((read|write|default|consistency)?level|consisten(cy|t|tread)|strong|quorum)$/, USE_LEVEL],
  ["maxStalenessMs", /^(max)?stale(ness)?(ms)?$/, USE_LEVEL],
  ["wishes", /^wish(es)?$/, USE_LEVEL],
  ["withinMs", /^within(ms)?$/, "set `withinMs` in an entry of a read's `wishes`"],
  ["ackRegions", /^ack(s|regions?)?$/],
  ["session", /^session(token)?$/, "make the call on `client.session(token)`"],
  ["repeat", /^(repeat|unfinished|requestid|idempotencykey)$/],
  ["stayInRegion", /^stay(inregion|home)?$/, "`Client.connect` takes `stayInRegion`"],
  ["region", /^(home)?region$/],
];

/** Throws if the options are not an object, or contain something that the call must not ignore. */
export function checkOptions(name: ShapeName, options: unknown): void {
  const shape: Shape = SHAPES[name];
  const subject = /^\w+$/.test(name) ? `\`${name}\`` : name;
  if (Object.prototype.toString.call(options) !== "[object Object]" || isBufferJson(options)) {
    if (subject === name) throw invalid(`${name} must be an object with ${shape.has.slice(0, 3).join(", ")}`);
    const advice = shape.has.includes("key") ? "pass a partition key as `{ key }`" : "check the order of the arguments";
    const query = name === "scan" ? ", or use `query(keyspace, key)`" : "";
    throw invalid(`the options of ${subject} must be an object: ${advice}${query}`, "options");
  }
  const values = options as Record<string, unknown>;
  // A row or a change names itself with `sort` and `field`. Its `etag` and `expiresAt` do not ask for anything.
  const isRow = ["key", "sort", "etag", "siblings"].every((it) => it in values);
  for (const option in values) {
    const value = values[option];
    const isOfRow = isRow && ROW_PROPERTIES.has(option);
    if (shape.has.includes(option)) {
      // A row outside a map has no field.
      if (shape.narrowing?.includes(option) && !(isOfRow && option === "field")) checkHasValue(option, value);
    } else if (value === undefined || value !== shape.implied?.[option]) {
      const { advice, isRejected } = classify(shape, option);
      const problem = `${subject} does not have the option \`${option}\``;
      if (isRejected && !isOfRow) throw invalid(`${problem}: ${advice ?? `use ${shape.has.join(", ")}`}`, option);
      if (value !== undefined) {
        warnOnce("HANSA_UNKNOWN_OPTION", `${problem}, and ignores it${advice && !isOfRow ? `: ${advice}` : ""}`);
      }
    }
  }
}

/** The options that cover everything if they are empty. Other empty values, such as a sort key or an etag, are real values. */
const WIDE_IF_EMPTY = ["key", "keyPrefix", "sortPrefix", "prefix", "gte", "gt"];

/** Throws if an option that narrows a call is present without a value, which usually comes from a missing input. */
function checkHasValue(option: string, value: unknown): void {
  const bytes = isBufferJson(value) ? value.data : value;
  const isEmpty = bytes === "" || ((isUint8Array(bytes) || Array.isArray(bytes)) && bytes.length === 0);
  if (value !== undefined && value !== null && !(isEmpty && WIDE_IF_EMPTY.includes(option))) return;
  const problem = `\`${option}\` is ${isEmpty ? "empty" : value}`;
  throw invalid(`${problem}: pass a value, or leave the option out if you do not want this restriction`, option);
}

/** The objects of batch writes, transactions, indexes and keyspaces, in which every unknown property is an error. */
const EXACT = {
  "an item": [
    ...["keyspace", "key", ...ROW, "ifFound", "ifAbsent", "ifEtag", "ifValue", "ifAtLeast"],
    ...["put", "delete", "add", ...TTL, "read"],
  ],
  "a batch item": [
    ...["key", ...ROW, "put", "delete", "increment", "add", "remove", "turn"],
    ...["ifAbsent", "ifEtag", "ifValue", ...TTL, "context"],
  ],
  "a row in a transaction": ROW,
  "a write in a transaction": [...ROW, ...TTL],
  "`commit`": [...CALL, "level", "repeat"],
  "`transaction`": [...CALL, "level"],
  "the index's spec": [
    "match",
    "order",
    "keyPrefix",
    "mapField",
    "unique",
    "requireJson",
    "requireTypes",
    "orderUnencrypted",
  ],
  "a keyspace": ["name", "type", "ttlMs", "defaultLevel", "mixing", "quorum", "regions", "replicas", "shards"],
  "`TestDatabase.create`": ["fixedNames"],
  "an index field": ["source", "type"],
  "`startAfter`": ["key", "sort", "order"],
};

/** The properties of those objects whose absence widens a call. */
const EXACT_NARROWING: Partial<Record<keyof typeof EXACT, readonly string[]>> = {
  "the index's spec": ["keyPrefix", "unique"],
  "a keyspace": ["regions"],
};

/** Checks the last arguments of a call, which must be at most one object. Returns a plain copy of that object. */
export function exactOptions<T extends object>(subject: keyof typeof EXACT, args: readonly [T?]): Partial<T> {
  const [[options = {}], names] = [args, EXACT[subject]];
  if (args.length > 1 || Object.prototype.toString.call(options) !== "[object Object]") {
    throw invalid(`${subject} takes one object, with ${names.join(", ")}`, "options");
  }
  const values = options as Record<string, unknown>;
  for (const option in values) {
    if (EXACT_NARROWING[subject]?.includes(option)) checkHasValue(option, values[option]);
    if (names.includes(option)) continue;
    const isOfItem = /transaction|commit/.test(subject) && EXACT["an item"].includes(option);
    const advice = isOfItem ? "set it in `transact().item(...)`" : `use ${names.join(", ")}`;
    throw invalid(`${subject} does not have the option \`${option}\`: ${advice}`, option);
  }
  return Object.fromEntries(names.filter((it) => it in values).map((it) => [it, values[it]])) as Partial<T>;
}

/** Returns the advice for an option that a call does not have, and whether the call must not ignore the option. */
function classify(shape: Shape, option: string): { advice: string | undefined; isRejected: boolean } {
  const plain = (it: string) => it.toLowerCase().replace(/[_-]/g, "");
  const spelling = plain(option);
  const [guarded = "", , general] =
    GUARDS.find(([name, spellings]) => spellings.test(spelling) && (shape.guards?.includes(name) ?? true)) ?? [];
  const similar = [spelling, `${spelling}ms`, plain(guarded), spelling.replace(/^timeout(ms)?$/, "deadlinems")];
  const meant = shape.has.find((it) => similar.includes(plain(it)));
  const advice = meant ? `use \`${meant}\`` : (shape.advice?.[guarded] ?? general);
  if (guarded !== "" && advice !== undefined) return { advice, isRejected: !shape.harmless?.includes(option) };
  const misspelled = shape.has.find((it) => isOneTypoFrom(spelling, plain(it)));
  return {
    advice: advice ?? (misspelled && `use \`${misspelled}\``),
    isRejected: shape.guards ? misspelled !== undefined : !SHARED.includes(option),
  };
}

/** Whether a text differs from a word by one added, missing or wrong letter, or by two swapped neighbors. */
function isOneTypoFrom(text: string, word: string): boolean {
  let at = 0;
  while (at < word.length && text[at] === word[at]) at++;
  const restsMatch = (inText: number, inWord: number) => text.slice(at + inText) === word.slice(at + inWord);
  const isSwap = text[at] === word[at + 1] && text[at + 1] === word[at] && restsMatch(2, 2);
  return isSwap || restsMatch(1, 0) || restsMatch(0, 1) || restsMatch(1, 1);
}

/** Option names can come from an application's users, so their number must not grow without limit. */
const WARNINGS_MAX = 1000;
const warned = new Set<string>();

export function warnOnce(code: string, text: string): void {
  if (warned.has(text) || warned.size >= WARNINGS_MAX) return;
  warned.add(text);
  process.emitWarning(text, { type: "HansaWarning", code });
}
