import { asyncCall } from "./calls.js";
import { Operations } from "./operations.js";
import type { Router } from "./router.js";
import { Scope } from "./scope.js";
import type { SessionState } from "./session-state.js";
import * as wire from "./wire.js";

/**
 * A sequence of calls with read-your-writes, monotonic reads, monotonic writes and writes-follow-reads, in every region.
 *
 * A session runs one call at a time, in the order in which the calls were made. The time that a call waits for its turn
 * counts toward its deadline. The guarantees do not cover a write that failed with `applied: "maybe"`.
 */
export class Session extends Operations {
  readonly #state: SessionState;

  /** @internal */
  constructor(router: Router, state: SessionState) {
    super(router, state);
    this.#state = state;
  }

  /** Returns an opaque record of what the session has seen, for `client.session(token)`. Waits for earlier calls. */
  token(): Promise<Buffer> {
    return this.#inTurn(() => wire.buffer(this.#state.token));
  }

  /** Returns the token as URL-safe text, for a cookie or a link. */
  tokenText(): Promise<string> {
    return this.#inTurn(() => wire.tokenText(this.#state.token));
  }

  /**
   * Returns a string of at most 264 characters that any Hansa SDK can resume. Waits for earlier calls.
   *
   * Never continue one session in two places, because both copies would use the same request IDs. If the process could crash
   * between a write and the next export, store an export that is `ahead` by some writes, and then make at most that many.
   */
  @asyncCall
  export(options: { ahead?: number } = {}): Promise<string> {
    return this.#inTurn(() => this.#state.export(wire.count(options.ahead, "ahead") ?? 0));
  }

  async #inTurn<T>(read: () => T): Promise<T> {
    // Every earlier call has a deadline, so this wait needs none.
    await this.#state.turn.acquire(new Scope());
    try {
      return read();
    } finally {
      this.#state.turn.release();
    }
  }
}
