// Validates arguments, and converts between the SDK's types and the generated protobuf messages.

import { isDate, isUint8Array } from "node:util/types";

import { create } from "@bufbuild/protobuf";

import { HansaError, invalid, kindOf } from "./errors.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import { isBufferJson, serializable } from "./json.js";
import { checkOptions } from "./options.js";
import type { Bytes, Change, Content, Field, Found, Integer, Level, RangeOptions, Receipt, Row } from "./types.js";

export type RequestBody = Exclude<pb.PipeRequest["body"], { case: undefined }>;
export type ReplyBody = pb.PipeReply["body"];

export const UINT32_MAX = 0xffff_ffff;
export const EMPTY = new Uint8Array();

/** The clocks of two nodes may differ by this much. */
const TTL_MIN_MS = 1000;

/** Copies the argument, so that every attempt sends the same bytes even if the caller reuses its buffer. */
export function bytes(value: unknown, name: string): Uint8Array {
  if (typeof value === "string") return Buffer.from(value, "utf8");
  if (isUint8Array(value)) return Buffer.from(value);
  if (isBufferJson(value)) {
    // `Buffer.from` would turn any other item into some byte.
    const data = Array.from(value.data);
    if (data.every(isByte)) return Buffer.from(data);
    throw invalid(`\`${name}\` is not the JSON form of a Buffer: \`data\` must contain integers from 0 to 255`, name);
  }
  throw invalid(`\`${name}\` must be a string or a Uint8Array`, name);
}

function isByte(item: unknown): item is number {
  return typeof item === "number" && (item & 0xff) === item;
}

export function optionalBytes(value: Bytes | undefined, name: string): Uint8Array | undefined {
  return value === undefined ? undefined : bytes(value, name);
}

/** An empty partition key would select the whole keyspace. */
export function partitionKey(value: Bytes): Uint8Array {
  const key = bytes(value, "key");
  if (key.length === 0) throw invalid("the partition key is empty: it must have at least one byte", "key");
  return key;
}

/** Accepts a page token or session token as bytes, or in its text form. `null` means no token. */
export function token(value: Bytes | null | undefined, name: string): Uint8Array | undefined {
  if (typeof value !== "string") return optionalBytes(value ?? undefined, name);
  const decoded = Buffer.from(value, "base64url");
  // The decoder skips invalid characters.
  if (tokenText(decoded) === value) return decoded;
  throw invalid(`\`${name}\` is not the text of a token: pass the whole text unchanged`, name);
}

export function tokenText(value: Uint8Array): string {
  return Buffer.from(value).toString("base64url");
}

/** Another value, such as the string "true", must not count as false. */
export function flag(value: unknown, name: string): boolean {
  if (value === undefined || value === null || typeof value === "boolean") return value === true;
  throw invalid(`\`${name}\` must be true or false`, name);
}

/** Checks a property of an item that must be true if it is present. */
export function isSet<T extends object>(item: T, name: keyof T & string): boolean {
  if (name in item && item[name] !== true) throw invalid(`\`${name}\` must be true, or be omitted`, name);
  return name in item;
}

export function atMostOne<T>(names: string, choices: readonly (T | false)[]): T | undefined {
  const [chosen, other] = choices.filter((it): it is T => it !== false);
  if (other) throw invalid(`specify at most one of ${names} in each item`);
  return chosen;
}

export function list<T>(value: readonly T[], name: string): readonly T[] {
  if (Array.isArray(value)) return value;
  throw invalid(`\`${name}\` must be an array`, name);
}

export function int64(value: Integer, name: string): bigint {
  const exact = Number.isSafeInteger(value) ? BigInt(value) : value;
  if (typeof exact === "bigint" && BigInt.asIntN(64, exact) === exact) return exact;
  throw invalid(`\`${name}\` must be a safe integer, or a bigint in the signed 64-bit range`, name);
}

export function count(value: number | undefined, name: string): number | undefined {
  if (value === undefined || (Number.isInteger(value) && value >= 0 && value <= UINT32_MAX)) return value;
  throw invalid(`\`${name}\` must be an integer from 0 to ${UINT32_MAX}`, name);
}

/** Checks a duration, and rounds it up to whole milliseconds. */
export function duration(value: number, name: string, min: number, max = UINT32_MAX): number {
  if (typeof value === "number" && value >= 0 && Math.ceil(value) >= min && value <= max) return Math.ceil(value);
  throw invalid(`\`${name}\` must be from ${min} to ${max} milliseconds`, name);
}

export function optionalDuration(value: number | undefined, name: string, min: number): number | undefined {
  return value === undefined ? undefined : duration(value, name, min);
}

export function ttl(ms: number | undefined): bigint | undefined {
  return ms === undefined ? undefined : BigInt(duration(ms, "ttlMs", TTL_MIN_MS, Number.MAX_SAFE_INTEGER));
}

export function unixMs(time: Date, name: string): bigint {
  if (isDate(time) && time.getTime() >= 0) return BigInt(time.getTime());
  throw invalid(`\`${name}\` is not a valid starting position: use "now", "rows" or a Date after 1970`, name);
}

const LEVELS = new Map<Receipt["level"], pb.Level>([
  ["default", pb.Level.UNSPECIFIED],
  ["eventual", pb.Level.EVENTUAL],
  ["bounded", pb.Level.BOUNDED],
  ["session", pb.Level.SESSION],
  ["regional", pb.Level.REGIONAL],
  ["strong", pb.Level.STRONG],
  ["stable", pb.Level.STABLE],
]);
const LEVEL_NAMES = new Map([...LEVELS].map(([name, number]) => [number, name]));

export function level(name: Level | "stable" | "default"): pb.Level {
  const number = LEVELS.get(name);
  if (number !== undefined) return number;
  throw invalid(`\`${name}\` is not a consistency level: use eventual, bounded, session, regional or strong`, "level");
}

export function levelName(number: pb.Level): Receipt["level"] {
  return LEVEL_NAMES.get(number) ?? "default";
}

export function field(it: Field | undefined) {
  if (it === undefined) return undefined;
  checkOptions("`field`", it);
  if (!["register", "counter", "set", "flag"].includes(it.type)) {
    throw invalid(`\`${it.type}\` is not a field type: use register, counter, set or flag`, "field");
  }
  return { of: { case: it.type, value: bytes(it.name, "field") } };
}

/** Returns a copy of the names. The wire format would read an empty list as all fields. */
export function fields(names: readonly string[] | undefined): string[] | undefined {
  if (names === undefined) return undefined;
  const copy = Array.from(list(names, "fields"));
  if (copy.length === 0) throw invalid("`fields` is empty: name at least one field, or omit `fields`", "fields");
  if (copy.some((it) => typeof it !== "string")) throw invalid("`fields` must contain only strings", "fields");
  return copy;
}

export function slice(it: { index: number; of: number } | undefined): { slice?: number; slices?: number } {
  if (it === undefined) return {};
  checkOptions("`slice`", it);
  // The wire format would read a missing or zero count as all shards.
  if (it.index === undefined || !it.of) throw invalid("`slice` needs `index`, and an `of` of at least 1", "slice");
  return { slice: count(it.index, "slice"), slices: count(it.of, "slice") };
}

/** Returns undefined for an empty range. */
export function range(options: RangeOptions, select: pb.RangeSelect): pb.Range | undefined {
  const bound = <Name extends "gte" | "gt" | "lte" | "lt">(inclusive: Name, exclusive: Name) => {
    const [name, other] = [inclusive, exclusive].filter((it) => options[it] !== undefined);
    if (other) throw invalid(`both \`${inclusive}\` and \`${exclusive}\` are set: use one of them`, exclusive);
    return name && { case: name, value: bytes(options[name] ?? EMPTY, name) };
  };
  const { descending, limit } = options;
  // The wire format would read 0 as no limit.
  if (limit !== undefined && !(Number.isSafeInteger(limit) && limit >= 1)) {
    throw invalid("`limit` must be an integer of at least 1: omit it to read all rows", "limit");
  }
  const [lower, upper] = [bound("gte", "gt"), bound("lte", "lt")];
  if (!lower && !upper && !descending && !limit && !select) return undefined;
  return create(pb.RangeSchema, { lower, upper, descending, limit: BigInt(limit ?? 0), select });
}

/** Copies bytes out of a reply, so that keeping one value does not keep the whole reply in memory. */
export function buffer(value: Uint8Array): Buffer {
  return Buffer.from(value);
}

/** Leaves an empty prefix out, so that a listed definition is valid in the call that creates it. */
export function keyPrefix(spec: { keyPrefix: Uint8Array }): { keyPrefix?: Buffer } {
  return spec.keyPrefix.length > 0 ? { keyPrefix: buffer(spec.keyPrefix) } : {};
}

export function header(body: ReplyBody): pb.ReplyHeader | undefined {
  // This reply has no header, and needs none.
  if (body.case === "indexes") return create(pb.ReplyHeaderSchema);
  return body.case === "hello" || body.case === "error" ? undefined : body.value?.header;
}

export function serverHlc(body: ReplyBody): bigint {
  return (body.case === "hello" || body.case === "error" ? body.value : header(body))?.serverHlc ?? 0n;
}

export function error(it: pb.Error, isRead: boolean): HansaError {
  const applied = isRead || it.applied === pb.Applied.NO ? "no" : "maybe";
  return new HansaError({
    // The code of these reasons is a failed precondition, but there is nothing to fix in the request.
    kind: ["CLOCK_OUT_OF_BOUNDS", "SITE_DIVERGED"].includes(it.reason) ? "unavailable" : kindOf(it.code, applied),
    applied,
    reason: it.reason,
    description: it.message.includes(it.field) ? it.message : `${it.message} (field \`${it.field}\`)`,
    field: it.field || undefined,
    etag: it.etag.length > 0 ? buffer(it.etag) : undefined,
    current: it.current && found(it.current),
    failedItems: it.failedItems.map(({ index, reason, current }) => ({
      index,
      reason,
      current: current && found(current),
    })),
    retryAfterMs: it.retryAfterMs || undefined,
    regions: it.regions,
    restoredTo: date(it.restoredToMs ?? 0n),
  });
}

export function badReply(isWrite: boolean): HansaError {
  return new HansaError({
    kind: "internal",
    applied: isWrite ? "maybe" : "no",
    reason: "BAD_REPLY",
    description: "the server's reply does not match the request: report this bug with the client and server versions",
  });
}

const PATHS = new Map<pb.Path, Receipt["path"]>([
  [pb.Path.PROVEN, "proven"],
  [pb.Path.HELPED, "helped"],
  [pb.Path.DELEGATED, "delegated"],
  [pb.Path.PREPARED, "prepared"],
  [pb.Path.COMBINED, "combined"],
  [pb.Path.REPEATED, "repeated"],
]);

export function receipt(from: pb.ReplyHeader, call: Pick<Receipt, "attempts" | "elapsedMs" | "requestId">): Receipt {
  const it = from.receipt;
  return serializable({
    level: levelName(from.level),
    stalenessMs: it?.stalenessMs === undefined ? undefined : Number(it.stalenessMs),
    servedBy: it?.servedBy ?? "",
    servedIn: it?.servedIn ?? "",
    replicas: it?.replicas ?? [],
    regions: it?.regions ?? [],
    durableRegions: it?.durableRegions ?? [],
    wanRoundTrips: it?.wanRoundTrips ?? 0,
    path: PATHS.get(it?.path ?? pb.Path.UNSPECIFIED),
    absorbed: it?.absorbed ?? false,
    merged: it?.merged ?? false,
    forwardedTo: it?.forwardedTo || undefined,
    wish: it?.wish,
    missedWishes: it?.missedWishes ?? [],
    epoch: from.epoch,
    projection: it?.projection?.fields,
    ...call,
  });
}

/** The wire format uses 0 for an absent time. */
export function date(ms: bigint): Date | undefined {
  return ms === 0n ? undefined : new Date(Number(ms));
}

export function content(it: pb.GetReply | pb.BatchRow | pb.ScanRow | pb.Change): Content {
  const siblings = it.content.case === "siblings" ? it.content.value.values.map(buffer) : [];
  const onlySibling = siblings.length === 1 ? siblings[0] : undefined;
  return {
    value: it.content.case === "value" ? buffer(it.content.value) : onlySibling,
    total: it.content.case === "total" ? it.content.value : undefined,
    siblings,
    etag: buffer(it.etag),
    expiresAt: date(it.expiresAtMs),
  };
}

/** The wire format uses 0 for an absent fencing number. */
export function found(it: pb.GetReply | pb.BatchRow): Found {
  const fence = it.$typeName === "hansa.v1.BatchRow" ? it.fence : it.header?.fence;
  return serializable({ found: it.found, ...content(it), fence: fence || undefined });
}

export function row(it: pb.ScanRow | pb.Change): Row {
  const of = it.field?.of;
  return serializable({
    key: buffer(it.key),
    sort: buffer(it.sort),
    element: it.element && buffer(it.element),
    field: of?.case && { type: of.case, name: buffer(of.value) },
    withheld: it.withheld,
    ...content(it),
  });
}

const CHANGE_KINDS = new Map<pb.ChangeKind, Change["kind"]>([
  [pb.ChangeKind.PUT, "put"],
  [pb.ChangeKind.DELETE, "delete"],
  [pb.ChangeKind.END, "end"],
  [pb.ChangeKind.ROW, "row"],
]);

/** The bits of a hybrid logical clock value below its milliseconds. */
export const HLC_COUNTER_BITS = 16n;

export function change(it: pb.Change | undefined): Change {
  const kind = it && CHANGE_KINDS.get(it.kind);
  if (!it || !kind) throw badReply(false);
  const registers = it.content.case === "bundle" ? it.content.value.registers : [];
  return serializable({
    kind,
    ...row(it),
    registers: registers.map(({ sort, value }) => ({ sort: buffer(sort), value: buffer(value) })),
    current: it.current,
    writtenAt: new Date(Number(it.hlc >> HLC_COUNTER_BITS)),
    region: it.region,
    transactionId: it.transactionId || undefined,
  });
}
