// A lock with a renewed lease and a fencing number.
//
// A lock is one register with a time to live. Every write is a strong compare-and-set, and all SDKs store the same value, so
// they can share a lock. A lease starts on the node after the request was sent. The holder counts it from before the request
// was sent, so the lease always ends for the holder first.

import { randomBytes } from "node:crypto";

import { asPartOf } from "./calls.js";
import { performance } from "./clock.js";
import { amend, HansaError, invalid, isTemporary, type Origin } from "./errors.js";
import { execute } from "./execute.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import { DEADLINE_MAX_MS, TIMER_MAX_MS, type Router } from "./router.js";
import { ignore, jitter, Scope, withScope } from "./scope.js";
import type { Bytes, Found } from "./types.js";
import * as wire from "./wire.js";

/** The part of a lease on which the holder relies. The rest allows for differences between clocks. */
const VALID_PART = 0.9;
/** The part of a lease after which the holder renews it. */
const RENEW_PART = 1 / 3;
const PAUSE_MIN_MS = 50;
const PAUSE_MAX_MS = 1000;
const RENEW_PAUSE_MAX_MS = 250;
const TAKEN = "another owner holds the lock: try again later, or increase `waitMs`";

export interface LockOptions {
  /** The time after which the lock becomes free if its holder stops renewing it. At least 1000. The default is 10000. */
  leaseMs?: number | undefined;
  /** Text that is stored with the lock, to identify the holder to people. */
  owner?: string | undefined;
  /** The time for which the call keeps trying. 0 tries once. By default, there is no limit. */
  waitMs?: number | undefined;
  /** Cancels the wait. It has no effect once the lock is acquired. */
  signal?: AbortSignal | undefined;
}

/** The register of a lock, and the value that identifies one holder. */
class Register {
  readonly value: Buffer;

  constructor(
    readonly router: Router,
    readonly origin: Origin & { keyspace: string },
    private readonly key: Uint8Array,
    readonly leaseMs: number,
    owner: string,
  ) {
    this.value = Buffer.from(`hansa-lock/1 ${randomBytes(16).toString("hex")} ${owner}`);
  }

  /** Returns the register if it has the value of another holder. */
  async readOther(level: pb.Level, parent: Scope): Promise<Found | undefined> {
    const body = { case: "get", value: { keyspace: this.origin.keyspace, key: this.key } } as const;
    const row = wire.found((await execute(this.router, body, { effect: "read", options: { level }, parent })).reply);
    return row.value && !row.value.equals(this.value) ? row : undefined;
  }

  /** Stores the value with a new lease. */
  store(expectsOwn: boolean, parent: Scope, deadlineMs?: number): Promise<pb.CompareAndSetReply> {
    return this.#swap(expectsOwn, { value: this.value, ttlMs: BigInt(this.leaseMs) }, parent, deadlineMs);
  }

  /** Deletes the register if it has the value, and returns whether it did. Closing the client waits for this. */
  delete(): Promise<boolean> {
    const deleted = this.#swap(true, {}, this.router.shared.lifetime).then(
      () => true,
      (error: unknown) => {
        if (!isConflict(error)) throw error;
        return false;
      },
    );
    this.router.finishBeforeClose(deleted);
    return deleted;
  }

  async #swap(expectsOwn: boolean, next: { value?: Buffer; ttlMs?: bigint }, parent: Scope, deadlineMs?: number) {
    const expect: pb.CompareAndSetRequest["expect"] = expectsOwn
      ? { case: "expectValue", value: this.value }
      : { case: "expectAbsent", value: true };
    const { reply } = await execute(
      this.router,
      { case: "compareAndSet", value: { keyspace: this.origin.keyspace, key: this.key, expect, ...next } },
      { effect: "write", level: "strong", options: { level: pb.Level.STRONG }, parent, deadlineMs },
    );
    return reply;
  }
}

/** An acquired lock. Its holder can lose it at any time, so pass `fence` to the resource that the lock protects. */
export class Lock {
  /** The fencing number. It is greater than the number of every earlier holder, and renewals do not change it. */
  readonly fence: bigint;
  readonly #register: Register;
  /** Ends when the lock is released or lost, or the client closes. */
  readonly #tenure: Scope;
  readonly #ended = new AbortController();
  #validUntil: number;
  #isReleased = false;

  private constructor(register: Register, fence: bigint, sentAt: number) {
    this.fence = fence;
    this.#register = register;
    this.#validUntil = sentAt + VALID_PART * register.leaseMs;
    this.#tenure = new Scope(register.router.calls);
    this.#tenure.onEnd(() =>
      this.#ended.abort(this.#isReleased ? new Error("the lock is no longer held") : this.#lost()),
    );
    void this.#renew(sentAt + RENEW_PART * register.leaseMs)
      .catch(ignore)
      .then(() => this.#tenure.end());
  }

  /** @internal */
  static async acquire(
    router: Router,
    call: string,
    keyspace: string,
    key: Bytes,
    options: LockOptions,
  ): Promise<Lock> {
    const bytes = wire.bytes(key, "key");
    const origin = { call, keyspace, lock: Buffer.from(bytes).toString() };
    return asPartOf(origin, () => {
      const leaseMs = wire.duration(options.leaseMs ?? 10_000, "leaseMs", 1000, TIMER_MAX_MS);
      const until = performance.now() + wire.duration(options.waitMs ?? Infinity, "waitMs", 0, Infinity);
      const register = new Register(router, origin, bytes, leaseMs, options.owner ?? "");
      return withScope(router.calls, options.signal, (scope) => Lock.#wait(register, until, scope));
    });
  }

  static async #wait(register: Register, until: number, scope: Scope): Promise<Lock> {
    // Whether an attempt may have stored the value, and whether the next attempt expects to find it.
    let [mayBeStored, expectsOwn] = [false, false];
    let wasTaken = false;
    let pauseMs = PAUSE_MIN_MS;
    try {
      for (;;) {
        const isLast = performance.now() >= until;
        let error: HansaError;
        try {
          if (!expectsOwn) await throwIfTaken(register, wasTaken, isLast, scope);
          const sentAt = performance.now();
          const { header, etag } = await register.store(expectsOwn, scope);
          const fence = header?.fence ?? 0n;
          mayBeStored = true;
          scope.throwIfEnded();
          // Under a unique index, a retried write has no version. The next attempt gets one by renewing.
          if (fence === 0n && etag.length === 0) {
            const description = "the reply with the fencing number was lost, so the lock is being released: try again";
            throw new HansaError({ kind: "indeterminate", applied: "maybe", reason: "UNKNOWN_OUTCOME", description });
          }
          if (fence === 0n) {
            const why = "the reply has no fencing number: use a register keyspace";
            throw invalid(why, undefined, "NOT_SERVED");
          }
          if (performance.now() < sentAt + VALID_PART * register.leaseMs) return new Lock(register, fence, sentAt);
          const description = "the lease ended before the lock was confirmed: use a longer `leaseMs`";
          error = new HansaError({ kind: "unavailable", applied: "no", reason: "DEADLINE_EXCEEDED", description });
        } catch (thrown) {
          if (!(thrown instanceof HansaError)) throw thrown;
          error = thrown;
          mayBeStored ||= error.applied === "maybe";
        }
        scope.throwIfEnded();
        if (isConflict(error)) {
          const mayBeOwn = !error.current || error.current.value?.equals(register.value);
          if (mayBeStored && !expectsOwn && mayBeOwn) {
            expectsOwn = true;
            continue;
          }
          wasTaken = true;
        } else if (error.applied === "no" && !error.temporary) throw error;
        expectsOwn = false;
        const leftMs = until - performance.now();
        // Only the last attempt is sure to have seen the holder at level strong.
        if (isLast && isConflict(error)) throw amend(error, { description: TAKEN });
        if (leftMs <= 0 && !isConflict(error)) throw error;
        await scope.sleep(Math.max(0, Math.min(jitter(pauseMs), leftMs)));
        pauseMs = Math.min(2 * pauseMs, PAUSE_MAX_MS);
      }
    } catch (error) {
      if (mayBeStored) register.delete().catch(ignore);
      throw error;
    }
  }

  /** Whether the lock has been neither released nor lost. It reads the clock, so it is right after a pause of the process. */
  get held(): boolean {
    if (performance.now() >= this.#validUntil) this.#tenure.end();
    return !this.#tenure.ended;
  }

  /** Aborts when the lock is no longer held. Pass it to the work that the lock protects. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** Releases the lock. Does nothing to a lock that another owner holds. After an error, the lock ends with its lease. */
  async release(): Promise<void> {
    await asPartOf({ ...this.#register.origin, call: "release" }, () => this.#release());
  }

  /**
   * Releases the lock at the end of an `await using` block. Fails with `LOCK_LOST` if the lock was lost, unless the block has
   * called `release`.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    const [wasHeld, wasReleased] = [this.held, this.#isReleased];
    // After any other error, the block was protected, and the lock ends with its lease.
    const wasOwn = await this.#release().catch(() => true);
    if (!wasReleased && !(wasHeld && wasOwn)) throw this.#lost();
  }

  toJSON(): { fence: string; held: boolean } {
    return { fence: `${this.fence}`, held: this.held };
  }

  #release(): Promise<boolean> {
    this.#isReleased = true;
    this.#tenure.end();
    return this.#register.delete();
  }

  #lost(): HansaError {
    const description =
      "the lock was lost, so another holder may have run at the same time: check the effects of the work, and use a longer `leaseMs`";
    return new HansaError({
      ...this.#register.origin,
      kind: "conflict",
      applied: "maybe",
      reason: "LOCK_LOST",
      description,
    });
  }

  /** Returns or throws when the tenure is over. */
  async #renew(dueAt: number): Promise<void> {
    const { leaseMs } = this.#register;
    for (;;) {
      await this.#tenure.sleep(Math.max(0, Math.min(dueAt, this.#validUntil) - performance.now()));
      const sentAt = performance.now();
      if (!this.held) return;
      const deadlineMs = Math.min(this.#validUntil - sentAt, Math.max(leaseMs / 3, 1000), DEADLINE_MAX_MS);
      try {
        await this.#register.store(true, this.#tenure, deadlineMs);
      } catch (error) {
        if (isConflict(error)) return;
        dueAt = performance.now() + Math.min(leaseMs / 10, RENEW_PAUSE_MAX_MS);
        continue;
      }
      if (!this.held) return;
      this.#validUntil = sentAt + VALID_PART * leaseMs;
      dueAt = sentAt + RENEW_PART * leaseMs;
    }
  }
}

/**
 * Reads the register, because the compare-and-sets of many waiters would delay the holder's renewals. A local read is enough to
 * keep waiting. After a waiter has seen a holder, only a strong read shows that the lock is free.
 */
async function throwIfTaken(register: Register, wasTaken: boolean, isLast: boolean, scope: Scope): Promise<void> {
  let current = await register.readOther(pb.Level.EVENTUAL, scope).catch(() => undefined);
  if (current ? isLast : wasTaken) {
    current = await register.readOther(pb.Level.STRONG, scope).catch((error: unknown) => {
      if (isTemporary(error)) throw error;
      // The user may lack the permission to read. The compare-and-set reports any other cause.
      return undefined;
    });
  }
  if (!current) return;
  const { etag } = current;
  throw new HansaError({
    kind: "conflict",
    applied: "no",
    reason: "CONDITION_FAILED",
    description: TAKEN,
    etag,
    current,
  });
}

function isConflict(error: unknown): boolean {
  return error instanceof HansaError && error.reason === "CONDITION_FAILED";
}
