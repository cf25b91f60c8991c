// The state of a session and its exported form, which all Hansa SDKs share.
//
// An export is `hansa1.` followed by these big-endian fields in URL-safe base64 without padding:
//
//     session u64 | next seq u32 | issued u64 | token bytes | FNV-1a checksum u32

import { invalid } from "./errors.js";
import { Lane } from "./request-ids.js";
import { Semaphore } from "./scope.js";
import { EMPTY } from "./wire.js";

export const TOKEN_BYTES_MAX = 160;
const PREFIX = "hansa1.";
const FIXED_BYTES = 20;
const CHECK_BYTES = 4;

export class SessionState {
  /** A session runs one call at a time, because only a node can merge two tokens. */
  readonly turn = new Semaphore(1);

  constructor(
    public token: Uint8Array = EMPTY,
    readonly lane = new Lane(),
    /** The newest server clock value that the session has seen. */
    public issued = 0n,
  ) {}

  export(ahead: number): string {
    const lane = this.lane.ahead(ahead);
    const out = Buffer.alloc(FIXED_BYTES + this.token.length + CHECK_BYTES);
    out.writeBigUInt64BE(lane.session, 0);
    out.writeUInt32BE(lane.nextSeq, 8);
    out.writeBigUInt64BE(this.issued, 12);
    out.set(this.token, FIXED_BYTES);
    out.writeUInt32BE(fnv1a(out.subarray(0, -CHECK_BYTES)), out.length - CHECK_BYTES);
    return PREFIX + out.toString("base64url");
  }

  static resume(exported: string): SessionState {
    const malformed = (why: string) => invalid(why, undefined, "SESSION_TOKEN_MALFORMED");
    const text = String(exported).trim();
    const format = Number(/^hansa(\d+)\./.exec(text)?.[1]);
    if (format > 1) {
      const why = `the session export has format ${format}, but this client reads only format 1: upgrade the client`;
      throw invalid(why, undefined, "SESSION_TOKEN_NEWER");
    }
    if (!text.startsWith(PREFIX)) throw malformed("invalid session export: expected text that starts with `hansa1.`");
    const data = Buffer.from(text.slice(PREFIX.length), "base64url");
    const tokenBytes = data.length - FIXED_BYTES - CHECK_BYTES;
    if (
      tokenBytes < 0 ||
      tokenBytes > TOKEN_BYTES_MAX ||
      // The decoder skips invalid characters.
      PREFIX + data.toString("base64url") !== text ||
      data.readUInt32BE(data.length - CHECK_BYTES) !== fnv1a(data.subarray(0, -CHECK_BYTES))
    ) {
      throw malformed("the session export is damaged or truncated: copy the whole string or start a new session");
    }
    const lane = new Lane(data.readBigUInt64BE(0), data.readUInt32BE(8));
    return new SessionState(data.subarray(FIXED_BYTES, -CHECK_BYTES), lane, data.readBigUInt64BE(12));
  }
}

function fnv1a(data: Uint8Array): number {
  return data.reduce((hash, byte) => Math.imul(hash ^ byte, 0x0100_0193), 0x811c_9dc5) >>> 0;
}
