// Request IDs let a node recognize a retried write and return its outcome without executing it again.
//
// For each row and client session, a node remembers only the highest sequence number and its outcome. A sequence of IDs,
// called a lane, therefore has at most one write in flight. Concurrent calls use different lanes.

import { randomBytes } from "node:crypto";

import { invalid } from "./errors.js";
import type { Level } from "./types.js";
import { HLC_COUNTER_BITS, UINT32_MAX } from "./wire.js";

/** The largest difference between the clocks of two healthy nodes. */
const CLOCKS_APART_MAX_MS = 500n;

/** Whether a request ID's clock value is too far ahead of a node's. A node that reports no clock value sends 0. */
export function isAhead(issued: bigint, serverHlc: bigint): boolean {
  return serverHlc > 0n && (issued >> HLC_COUNTER_BITS) - (serverHlc >> HLC_COUNTER_BITS) > CLOCKS_APART_MAX_MS;
}

export interface RequestNumber {
  session: bigint;
  seq: number;
}

/** A random, nonzero 64-bit number. */
export function randomId(): bigint {
  return randomBytes(8).readBigUInt64BE() || 1n;
}

export class Lane {
  constructor(
    public session = randomId(),
    public nextSeq = 1,
  ) {}

  /** Uses up the next number, whatever the outcome of its write. */
  take(): RequestNumber {
    const taken = { session: this.session, seq: this.nextSeq };
    ({ session: this.session, nextSeq: this.nextSeq } = this.ahead(1));
    return taken;
  }

  /** Continues under a new session ID. */
  restart(): void {
    [this.session, this.nextSeq] = [randomId(), 1];
  }

  /** Returns this lane as it will be after more writes. A new lane follows when the numbers run out. */
  ahead(writes: number): Lane {
    const next = this.nextSeq + writes;
    return next <= UINT32_MAX ? new Lane(this.session, next) : new Lane();
  }
}

/** The first attempt of a write that may have been applied. Its string form is `SESSION-SEQ-ISSUED/LEVEL/NODE`. */
export interface Unfinished extends RequestNumber {
  /** The newest server clock value that the client knew before the attempt. */
  issued: bigint;
  level: Level | "default";
  node: string;
}

export function formatRequestId(it: Unfinished): string {
  return `${it.session}-${it.seq}-${it.issued}`;
}

export function formatUnfinished(it: Unfinished): string {
  return `${formatRequestId(it)}/${it.level}/${it.node}`;
}

export function parseUnfinished(text: string): Unfinished {
  const pattern = /^(\d{1,20})-(\d{1,10})-(\d{1,20})\/(default|eventual|session|regional|strong)\/(.+)$/;
  const [, session = "0", seq = "0", issued = "0", level, node = ""] = pattern.exec(text) ?? [];
  const fits = (digits: string, bits: bigint) => BigInt(digits) > 0n && BigInt(digits) < 1n << bits;
  if (!fits(session, 64n) || !fits(seq, 32n) || !fits(issued, 64n)) {
    throw invalid("invalid ID of an unfinished write: pass the `unfinished` value of the error", "repeat");
  }
  return {
    session: BigInt(session),
    seq: Number(seq),
    issued: BigInt(issued),
    level: level as Unfinished["level"],
    node,
  };
}
