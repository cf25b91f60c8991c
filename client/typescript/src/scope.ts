// Cancellation. Every wait in the SDK belongs to a scope, and throws as soon as that scope ends.

import { clearTimeout, setTimeout } from "./clock.js";
import { HansaError, type Applied } from "./errors.js";

/** Thrown by a wait whose scope has ended. Public methods convert it to a `HansaError`. */
export class Interrupted {
  constructor(
    readonly why: "deadline" | "cancelled" | "closed" | "finished",
    readonly cause?: unknown,
  ) {}

  /** The error of a call that was cancelled, or whose client was closed. */
  toError(applied: Applied = "no"): HansaError {
    const isClosed = this.why === "closed";
    const event = isClosed ? "the client is closed" : "the call was cancelled";
    return new HansaError({
      kind: "cancelled",
      applied,
      reason: isClosed ? "CLIENT_CLOSED" : "CANCELLED",
      description: applied === "no" ? event : `${event}, and the write may have been applied`,
      cause: this.cause,
    });
  }
}

/** The step in which the client counts the time for which its process has been running. */
export const TICK_MS = 250;

const FINISHED = new Interrupted("finished");

/** The scopes that follow each signal. They share one listener, because Node.js warns about more than ten. */
const followers = new WeakMap<AbortSignal, { scopes: Set<Scope>; abort: () => void }>();

/** The lifetime of an operation. It ends with its parent, its signal or its timeout, or when `end` is called. */
export class Scope {
  #ended: Interrupted | undefined;
  readonly #listeners = new Set<(ended: Interrupted) => void>();

  constructor(parent?: Scope, limits: { signal?: AbortSignal; timeoutMs?: number } = {}) {
    if (limits.signal) this.#follow(limits.signal);
    if (parent) this.onEnd(parent.onEnd((ended) => this.end(ended)));
    if (limits.timeoutMs !== undefined) {
      const timer = setTimeout(() => this.end(new Interrupted("deadline")), limits.timeoutMs);
      this.onEnd(() => clearTimeout(timer));
    }
  }

  get ended(): Interrupted | undefined {
    return this.#ended;
  }

  end(ended = FINISHED): void {
    if (this.#ended) return;
    this.#ended = ended;
    for (const listener of this.#listeners) listener(ended);
    this.#listeners.clear();
  }

  throwIfEnded(): void {
    if (this.#ended) throw this.#ended;
  }

  /** Calls the listener when the scope ends, or now if it has ended. Returns a function that removes the listener. */
  onEnd(listener: (ended: Interrupted) => void): () => void {
    if (this.#ended) listener(this.#ended);
    else this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Waits for a promise. The work behind the promise continues if the scope ends first. */
  wait<T>(promise: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const remove = this.onEnd(reject);
      void promise.then(resolve, reject).then(remove);
    });
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        remove();
        resolve();
      }, ms);
      const remove = this.onEnd((ended) => {
        clearTimeout(timer);
        reject(ended);
      });
    });
  }

  /** Like `sleep`, but a pause of the process counts as one tick at most. */
  async sleepWhileRunning(ms: number): Promise<void> {
    for (let left = ms; left > 0; left -= TICK_MS) await this.sleep(Math.min(left, TICK_MS));
  }

  /** Waits for a promise for at most `ms`. Returns undefined after that time. */
  async waitAtMost<T>(ms: number, promise: Promise<T>): Promise<T | undefined> {
    const timer = new Scope(this);
    try {
      return await Promise.race([promise, timer.sleep(ms).then(() => undefined)]);
    } finally {
      timer.end();
    }
  }

  #follow(signal: AbortSignal): void {
    if (signal.aborted) return this.end(new Interrupted("cancelled", signal.reason));
    let entry = followers.get(signal);
    if (!entry) {
      const scopes = new Set<Scope>();
      entry = { scopes, abort: () => scopes.forEach((it) => it.end(new Interrupted("cancelled", signal.reason))) };
      signal.addEventListener("abort", entry.abort);
      followers.set(signal, entry);
    }
    const { scopes, abort } = entry;
    scopes.add(this);
    this.onEnd(() => {
      scopes.delete(this);
      if (scopes.size > 0) return;
      signal.removeEventListener("abort", abort);
      followers.delete(signal);
    });
  }
}

/** Runs an operation that consists of several calls in a scope of its own. */
export async function withScope<T>(
  parent: Scope,
  signal: AbortSignal | undefined,
  work: (scope: Scope) => Promise<T>,
): Promise<T> {
  const scope = new Scope(parent, { signal });
  try {
    scope.throwIfEnded();
    return await work(scope);
  } catch (error) {
    throw error instanceof Interrupted ? error.toError() : error;
  } finally {
    scope.end();
  }
}

interface Waiter {
  /** Undefined once the waiter's scope has ended. */
  grant: (() => void) | undefined;
  count: number;
  next?: Waiter;
}

/** A semaphore that grants its permits in the order of the requests. */
export class Semaphore {
  #free: number;
  #first: Waiter | undefined;
  #last: Waiter | undefined;

  constructor(permits: number) {
    this.#free = permits;
  }

  /** Takes the permits, unless it throws. */
  async acquire(scope: Scope, count = 1): Promise<void> {
    scope.throwIfEnded();
    if (!this.#first && this.#free >= count) {
      this.#free -= count;
      return;
    }
    await new Promise<void>((resolve, reject) => {
      const waiter: Waiter = {
        count,
        grant: () => {
          remove();
          resolve();
        },
      };
      const remove = scope.onEnd((ended) => {
        waiter.grant = undefined;
        reject(ended);
        // The next waiter may need fewer permits.
        this.release(0);
      });
      if (this.#last) this.#last.next = waiter;
      else this.#first = waiter;
      this.#last = waiter;
    });
  }

  release(count = 1): void {
    this.#free += count;
    while (this.#first) {
      const waiter = this.#first;
      if (waiter.grant && waiter.count > this.#free) return;
      this.#first = waiter.next;
      if (!this.#first) this.#last = undefined;
      if (!waiter.grant) continue;
      this.#free -= waiter.count;
      waiter.grant();
    }
  }
}

/** Shortens a pause by up to one half, so that many clients do not retry at the same moment. */
export function jitter(ms: number): number {
  return ms * (0.5 + Math.random() / 2);
}

/** Discards the outcome of background work whose failure is recorded elsewhere. */
export function ignore(): void {}
