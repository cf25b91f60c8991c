// JSON forms of results. `JSON.stringify` throws on a bigint, so a result that has one converts it to a decimal string.

import { isUtf8 } from "node:buffer";
import { isUint8Array } from "node:util/types";

/** @internal Whether a value has the form that `JSON.stringify` gives a Buffer. Its `data` can contain anything. */
export function isBufferJson(value: unknown): value is { data: unknown[] } {
  const { type, data } = (value ?? {}) as { type?: unknown; data?: unknown };
  return type === "Buffer" && Array.isArray(data);
}

function toJSON(this: object): object {
  // An application that has chosen its own form for bigints keeps it.
  if ("toJSON" in BigInt.prototype) return { ...this };
  return Object.fromEntries(Object.entries(this).map(([name, it]) => [name, typeof it === "bigint" ? `${it}` : it]));
}

/** @internal The method is not enumerable, so the result still compares and prints as a plain object. */
export function serializable<T extends object>(result: T): T {
  for (const name in result) {
    if (typeof result[name] !== "bigint") continue;
    return Object.defineProperty(result, "toJSON", { value: toJSON, writable: true, configurable: true });
  }
  return result;
}

/**
 * A replacer for `JSON.stringify` that encodes values as the HTTP API does: a bigint as a decimal string, UTF-8 bytes as a
 * string, and other bytes as `{ base64 }`.
 */
export function jsonReplacer(this: unknown, name: string, value: unknown): unknown {
  // `value` is already the result of a Buffer's own `toJSON`.
  const original = (this as Record<string, unknown>)[name];
  if (!isUint8Array(original)) return typeof value === "bigint" ? `${value}` : value;
  const bytes = Buffer.from(original);
  return isUtf8(bytes) ? bytes.toString() : { base64: bytes.toString("base64") };
}
