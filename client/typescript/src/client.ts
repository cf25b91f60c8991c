import type { MessageInitShape } from "@bufbuild/protobuf";

import { Changes, startOf, type ChangesOptions, type Start, type WatchOptions } from "./changes.js";
import type { ClientOptions, EndpointInfo } from "./config.js";
import { Consumer, type ConsumerOptions, type ConsumerSpec, type ConsumerStatus } from "./consumer.js";
import { Discovery } from "./discovery.js";
import { invalid } from "./errors.js";
import { execute } from "./execute.js";
import type { ConsumersRequestSchema } from "./generated/hansa/v1/kv_pb.js";
import { Lock, type LockOptions } from "./lock.js";
import { callOptions, Operations } from "./operations.js";
import { Router, TIMER_MAX_MS } from "./router.js";
import { ignore, withScope } from "./scope.js";
import { SessionState, TOKEN_BYTES_MAX } from "./session-state.js";
import { Session } from "./session.js";
import type { Bytes, CallOptions } from "./types.js";
import * as wire from "./wire.js";

/**
 * A client for one Hansa cluster. Create one, share it, and close it when the process is done.
 *
 * The client sends each call to the nearest healthy endpoint, and retries where that cannot apply a write twice. Any number
 * of calls can run concurrently.
 */
export class Client extends Operations {
  readonly #router: Router;

  private constructor(router: Router) {
    super(router);
    this.#router = router;
  }

  /**
   * Creates a client and connects to its endpoints.
   *
   * Fails if an option is invalid, the credentials cannot be loaded, or a node rejects discovery. An unreachable endpoint does
   * not make it fail; calls report that error later.
   */
  static async connect(options: ClientOptions): Promise<Client> {
    const router = new Router(options);
    const everyMs = wire.duration(options.discoverEveryMs ?? 10_000, "discoverEveryMs", 1, TIMER_MAX_MS);
    try {
      await withScope(router.calls, options.signal, async (scope) => {
        const { dialer, connectTimeoutMs } = router.shared;
        const loaded = dialer.check().then(() => true);
        if (!(await scope.waitAtMost(connectTimeoutMs, loaded))) {
          throw invalid("the credentials were not loaded within the connect timeout: increase `connectTimeoutMs`");
        }
        await router.connectAll(scope);
        if (options.discover) await new Discovery(router, everyMs).start(scope);
      });
    } catch (error) {
      await router.close();
      throw error;
    }
    return new Client(router);
  }

  /** Closes all connections, so that the process can exit. Calls in progress fail with `CLIENT_CLOSED`. */
  close(): Promise<void> {
    return this.#router.close();
  }

  /** Returns the state of each endpoint, in the order in which a read would try them. */
  endpoints(): EndpointInfo[] {
    return this.#router
      .order()
      .map(({ url, region, node, roundTripMs, down, silent }) => ({ url, region, node, roundTripMs, down, silent }));
  }

  /** Starts a session. With the `token` of another session, it sees everything that session has seen. */
  session(token?: Uint8Array): Session {
    const seen = wire.optionalBytes(token, "token");
    if (seen && seen.length > TOKEN_BYTES_MAX) {
      throw invalid(`invalid session token: a token has at most ${TOKEN_BYTES_MAX} bytes`, "token");
    }
    return new Session(this.#router, new SessionState(seen));
  }

  /** Continues a session that any Hansa SDK has exported. */
  resume(exported: string): Session {
    return new Session(this.#router, SessionState.resume(exported));
  }

  /**
   * Acquires a lock that is stored in a register keyspace. The client renews it until you release it.
   *
   * Fails with `CONDITION_FAILED` if the lock is still held by another owner after `waitMs`. Temporary errors and unknown
   * outcomes are retried until the wait is over.
   */
  lock(keyspace: string, key: Bytes, options: LockOptions = {}): Promise<Lock> {
    return Lock.acquire(this.#router, keyspace, key, options);
  }

  /** Acquires a lock, runs `work`, and releases the lock. If the release fails, the lock becomes free when its lease ends. */
  async withLock<T>(
    keyspace: string,
    key: Bytes,
    work: (lock: Lock) => T | Promise<T>,
    options: LockOptions = {},
  ): Promise<T> {
    const lock = await this.lock(keyspace, key, options);
    try {
      return await work(lock);
    } finally {
      // Throwing would hide the outcome of the work.
      await lock.release().catch(ignore);
    }
  }

  /** Returns a stream of the changes to a keyspace. Its first page fixes the starting position. */
  changes(keyspace: string, options: ChangesOptions = {}): Changes {
    return new Changes(this.#router, keyspace, options, false);
  }

  /**
   * Returns a stream for maintaining a copy of a keyspace: the existing rows, and then every current change and expiration.
   * If the stream falls out of the retained history or writes were lost, it restarts and sets `reset` on the next page.
   */
  watch(keyspace: string, options: WatchOptions = {}): Changes {
    const ends = options.ends ?? options.level !== "strong";
    return new Changes(this.#router, keyspace, { ...options, from: "rows", currentOnly: true, ends }, true);
  }

  /** Returns a worker for the existing consumer `name`, which reads from `keyspace`. */
  consumer(keyspace: string, name: string, options: ConsumerOptions = {}): Consumer {
    return new Consumer(this.#router, keyspace, name, options);
  }

  /** Creates a consumer. Does nothing if it exists with the same configuration, and fails with `CONSUMER_EXISTS` otherwise. */
  async createConsumer(name: string, spec: ConsumerSpec, options: CallOptions = {}): Promise<void> {
    const value = {
      keyspace: spec.keyspace,
      keyPrefix: wire.optionalBytes(spec.keyPrefix, "keyPrefix"),
      withoutParts: spec.withoutParts,
      currentOnly: spec.currentOnly,
      level: wire.level(spec.level ?? "default"),
      slices: wire.count(spec.slices, "slices"),
      tries: wire.count(spec.tries, "tries"),
      deadLetters: spec.deadLetters,
    };
    await this.#changeConsumer({ name, action: { case: "create", value }, from: startOf(spec.from ?? "now") }, options);
  }

  /** Moves a consumer to a new position. */
  async rewindConsumer(name: string, to: Start, options: CallOptions = {}): Promise<void> {
    await this.#changeConsumer({ name, action: { case: "rewind", value: true }, from: startOf(to) }, options);
  }

  /** Redelivers a consumer's dead letters. */
  async retryConsumer(name: string, options: CallOptions = {}): Promise<void> {
    await this.#changeConsumer({ name, action: { case: "retry", value: true } }, options);
  }

  /** Deletes a consumer. Its dead letters are kept. */
  async deleteConsumer(name: string, options: CallOptions = {}): Promise<void> {
    await this.#changeConsumer({ name, action: { case: "delete", value: true } }, options);
  }

  /** Lists all consumers by name, as known to the nearest region. */
  async consumers(options: CallOptions = {}): Promise<ConsumerStatus[]> {
    const plan = { ...callOptions(options), effect: "read" } as const;
    const { reply } = await execute(this.#router, { case: "consumers", value: {} }, plan);
    return reply.consumers.map(({ name, spec, slices }) => {
      if (!spec) throw wire.badReply(false);
      const level = wire.levelName(spec.level);
      return {
        name,
        spec: {
          keyspace: spec.keyspace,
          keyPrefix: wire.buffer(spec.keyPrefix),
          withoutParts: spec.withoutParts,
          currentOnly: spec.currentOnly,
          level: level === "stable" || level === "strong" ? level : "eventual",
          slices: spec.slices,
          tries: spec.tries,
          deadLetters: spec.deadLetters || undefined,
        },
        slices: slices.map((it) => ({
          node: it.node || undefined,
          lagMs: Number(it.lagMs),
          failing: it.failing,
          dead: it.dead,
          trouble: it.trouble || undefined,
        })),
      };
    });
  }

  async #changeConsumer(value: MessageInitShape<typeof ConsumersRequestSchema>, options: CallOptions): Promise<void> {
    // Like a strong write, the request can be retried at any node. It does not name the level, which would need a grant.
    const plan = { ...callOptions(options), effect: "idempotent", level: "strong" } as const;
    await execute(this.#router, { case: "consumers", value }, plan);
  }
}
