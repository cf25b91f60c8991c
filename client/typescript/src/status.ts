// The errors of unary calls. A node puts their details into a `google.rpc.ErrorInfo` within a `google.rpc.Status`.

import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";

import { Code, type Status } from "./connection.js";
import { HansaError, invalid, kindOf, unreachable } from "./errors.js";

export function statusError({ code, message, details }: Status, isChange: boolean): HansaError {
  if (isChange && code === Code.UNIMPLEMENTED) {
    return invalid(message || "this address does not serve the call", undefined, "NOT_SERVED");
  }
  const info = details && errorInfo(details);
  if (info?.reason) {
    const applied = isChange && info.metadata.get("applied") !== "NO" ? "maybe" : "no";
    const field = info.metadata.get("field");
    return new HansaError({ kind: kindOf(code, applied), applied, reason: info.reason, description: message, field });
  }
  if (!isChange) return unreachable(message);
  const description = `the connection broke before the reply arrived: ${message}`;
  return new HansaError({ kind: "indeterminate", applied: "maybe", reason: "CONNECTION_BROKEN", description });
}

function errorInfo(status: Uint8Array): { reason: string; metadata: Map<string, string> } | undefined {
  const text = (message: Uint8Array, field: number) => Buffer.concat(fields(message, field)).toString();
  try {
    const detail = fields(status, 3).find((it) => text(it, 1).endsWith(".ErrorInfo"));
    const [info] = detail ? fields(detail, 2) : [];
    return (
      info && { reason: text(info, 1), metadata: new Map(fields(info, 3).map((it) => [text(it, 1), text(it, 2)])) }
    );
  } catch {
    // Malformed details do not come from a node.
    return undefined;
  }
}

/** Returns the values of one length-delimited field of a protobuf message. */
function fields(message: Uint8Array, wanted: number): Uint8Array[] {
  const reader = new BinaryReader(message);
  const values = [];
  while (reader.pos < reader.len) {
    const [number, type] = reader.tag();
    if (number === wanted && type === WireType.LengthDelimited) values.push(reader.bytes());
    else reader.skip(type, number);
  }
  return values;
}
