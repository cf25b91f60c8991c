import type { MessageInitShape } from "@bufbuild/protobuf";

import { asyncCall, attribute, syncCall } from "./calls.js";
import { Changes, startOf, type ChangesOptions, type Start, type WatchOptions } from "./changes.js";
import type { ConnectOptions, EndpointInfo } from "./config.js";
import { Consumer, type ConsumerOptions, type ConsumerSpec, type ConsumerStatus } from "./consumer.js";
import { Discovery } from "./discovery.js";
import { invalid } from "./errors.js";
import { execute, type Plan } from "./execute.js";
import type { TopologyReply } from "./generated/hansa/v1/admin_pb.js";
import type { ConsumersRequestSchema, IndexesRequestSchema } from "./generated/hansa/v1/kv_pb.js";
import * as indexes from "./indexes.js";
import { serializable } from "./json.js";
import * as keyspaces from "./keyspaces.js";
import { Lock, type LockOptions } from "./lock.js";
import { callOptions, Operations } from "./operations.js";
import { checkOptions } from "./options.js";
import { Router, TIMER_MAX_MS } from "./router.js";
import { ignore, withScope } from "./scope.js";
import { SessionState, TOKEN_BYTES_MAX } from "./session-state.js";
import { Session } from "./session.js";
import type { Bytes, CallOptions, Omittable } from "./types.js";
import * as wire from "./wire.js";

type IndexAction = Exclude<MessageInitShape<typeof IndexesRequestSchema>, { $typeName: string }>["action"];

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
  @asyncCall
  static async connect(options: ConnectOptions): Promise<Client> {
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
    router.checkHomeRegion();
    return new Client(router);
  }

  /** Closes all connections, so that the process can exit. Calls in progress fail with `CLIENT_CLOSED`. */
  close(): Promise<void> {
    return this.#router.close();
  }

  /** Closes the client at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Returns the state of each endpoint, in the order in which a read would try them. */
  endpoints(): EndpointInfo[] {
    return this.#router
      .order()
      .map(({ url, region, node, roundTripMs, down, silent }) => ({ url, region, node, roundTripMs, down, silent }));
  }

  /** Starts a session. With the `token` or `tokenText` of another session, it sees everything that session has seen. */
  session(token?: Uint8Array | string | null): Session {
    try {
      const seen = wire.token(token, "token");
      if (seen && seen.length > TOKEN_BYTES_MAX) {
        throw invalid(`invalid session token: a token has at most ${TOKEN_BYTES_MAX} bytes`, "token");
      }
      return new Session(this.#router, new SessionState(seen));
    } catch (error) {
      throw attribute(error, { call: "session" });
    }
  }

  /** Continues a session that any Hansa SDK has exported. */
  resume(exported: string): Session {
    try {
      return new Session(this.#router, SessionState.resume(exported));
    } catch (error) {
      throw attribute(error, { call: "resume" });
    }
  }

  /**
   * Acquires a lock that is stored in a register keyspace. The client renews it until you release it.
   *
   * Fails with `CONDITION_FAILED` if the lock is still held by another owner after `waitMs`. Temporary errors and unknown
   * outcomes are retried until the wait is over.
   */
  @asyncCall
  lock(keyspace: string, key: Bytes, options: LockOptions = {}): Promise<Lock> {
    return Lock.acquire(this.#router, "lock", keyspace, key, options);
  }

  /**
   * Acquires a lock, runs `work`, and releases the lock. Fails with `LOCK_LOST` if `work` succeeded but the lock was lost before
   * it ended. If the release fails for another reason, the lock becomes free when its lease ends.
   */
  @asyncCall
  async withLock<T>(
    keyspace: string,
    key: Bytes,
    work: (lock: Lock) => T | Promise<T>,
    options: LockOptions = {},
  ): Promise<T> {
    if (typeof work !== "function") throw invalid("`work` must be a function, followed by the options", "work");
    const lock = await Lock.acquire(this.#router, "withLock", keyspace, key, options);
    let result;
    try {
      result = await work(lock);
    } catch (error) {
      // The work's own error takes precedence.
      await lock[Symbol.asyncDispose]().catch(ignore);
      throw error;
    }
    await lock[Symbol.asyncDispose]();
    return result;
  }

  /** Returns a stream of the changes to a keyspace. Its first page fixes the starting position. */
  @syncCall
  changes(keyspace: string, ...args: Omittable<ChangesOptions>): Changes {
    const [options = {}] = args;
    return new Changes(this.#router, "changes", keyspace, options);
  }

  /**
   * Returns a stream for maintaining a copy of a keyspace: the existing rows, and then every current change and expiration.
   * If the stream falls out of the retained history or writes were lost, it restarts and sets `reset` on the next page.
   */
  @syncCall
  watch(keyspace: string, ...args: Omittable<WatchOptions>): Changes {
    const [options = {}] = args;
    const ends = options.ends ?? options.level !== "strong";
    return new Changes(this.#router, "watch", keyspace, { ...options, from: "rows", currentOnly: true, ends });
  }

  /** Returns a worker for the existing consumer `name`, which reads from `keyspace`. */
  @syncCall
  consumer(keyspace: string, name: string, options: ConsumerOptions = {}): Consumer {
    return new Consumer(this.#router, keyspace, name, options);
  }

  /** Creates a consumer. Does nothing if it exists with the same configuration, and fails with `CONSUMER_EXISTS` otherwise. */
  @asyncCall
  async createConsumer(name: string, spec: ConsumerSpec, options: CallOptions = {}): Promise<void> {
    checkOptions("the consumer's spec", spec);
    const value = {
      keyspace: spec.keyspace,
      keyPrefix: wire.optionalBytes(spec.keyPrefix, "keyPrefix"),
      withoutParts: spec.withoutParts,
      currentOnly: spec.currentOnly,
      level: wire.level(spec.level ?? "default"),
      writersOnly: spec.writersOnly,
      slices: wire.count(spec.slices, "slices"),
      tries: wire.count(spec.tries, "tries"),
      deadLetters: spec.deadLetters,
    };
    await this.#changeConsumer({ name, action: { case: "create", value }, from: startOf(spec.from ?? "now") }, options);
  }

  /** Moves a consumer to a new position. */
  @asyncCall
  async rewindConsumer(name: string, to: Start, options: CallOptions = {}): Promise<void> {
    await this.#changeConsumer({ name, action: { case: "rewind", value: true }, from: startOf(to) }, options);
  }

  /** Redelivers a consumer's dead letters. */
  @asyncCall
  async retryConsumer(name: string, options: CallOptions = {}): Promise<void> {
    await this.#changeConsumer({ name, action: { case: "retry", value: true } }, options);
  }

  /** Deletes a consumer. Its dead letters are kept. */
  @asyncCall
  async deleteConsumer(name: string, options: CallOptions = {}): Promise<void> {
    await this.#changeConsumer({ name, action: { case: "delete", value: true } }, options);
  }

  /** Lists all consumers by name, as known to the nearest region. */
  @asyncCall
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
          ...wire.keyPrefix(spec),
          withoutParts: spec.withoutParts,
          currentOnly: spec.currentOnly,
          level: level === "stable" || level === "strong" ? level : "eventual",
          writersOnly: spec.writersOnly,
          slices: spec.slices,
          tries: spec.tries,
          deadLetters: spec.deadLetters || undefined,
        },
        slices: slices.map((it) =>
          serializable({
            node: it.node || undefined,
            lagMs: Number(it.lagMs),
            failing: it.failing,
            dead: it.dead,
            late: it.late,
            trouble: it.trouble || undefined,
          }),
        ),
      };
    });
  }

  /**
   * Creates an index, and returns before the existing rows are indexed. `listIndexes` reports the progress.
   *
   * Returns false if the index already exists with this definition, perhaps from an earlier attempt of this call. If its
   * definition differs, the error is `INDEX_EXISTS`. If a unique index has found duplicates, the call repeats its check and
   * returns true.
   */
  @asyncCall
  async createIndex(
    keyspace: string,
    name: string,
    spec: indexes.IndexSpec,
    options: CallOptions = {},
  ): Promise<boolean> {
    return this.#changeIndex(keyspace, name, { case: "create", value: indexes.spec(spec) }, options);
  }

  /** Lists the indexes of a keyspace, or of all keyspaces if you leave it out, with their progress on each node. */
  @asyncCall
  async listIndexes(
    ...args: [keyspace: string, options?: CallOptions] | Omittable<CallOptions>
  ): Promise<indexes.IndexInfo[]> {
    const [keyspace, options = {}] = typeof args[0] === "string" ? [args[0], args[1]] : [undefined, args[0]];
    const plan = { ...callOptions(options), effect: "read" } as const;
    const { reply } = await execute(this.#router, { case: "indexes", value: { keyspace } }, plan);
    return reply.indexes.map(indexes.info);
  }

  /**
   * Compares an index's entries with the rows, and returns the result of each node. Every node reads all rows under the
   * index's key prefix. One node also searches for invalid JSON, fields of a wrong type and duplicates. If a ready unique index
   * has duplicates, its check starts again. The deadline applies to each request.
   */
  @asyncCall
  async verifyIndex(keyspace: string, name: string, options: CallOptions = {}): Promise<indexes.IndexVerification[]> {
    const request = { keyspace, name: indexes.text(name, "name"), action: { case: "verify", value: true } } as const;
    const plan = { ...callOptions(options), effect: "read" } as const;
    const nodes = new Map<string, indexes.IndexVerification>();
    let pageToken: Uint8Array = wire.EMPTY;
    do {
      const { reply } = await execute(this.#router, { case: "indexes", value: { ...request, pageToken } }, plan);
      const page = reply.verification;
      if (page) nodes.set(page.node, indexes.addPage(nodes.get(page.node), page));
      pageToken = reply.nextPageToken;
    } while (pageToken.length > 0);
    return [...nodes.values()];
  }

  /** Drops an index. Returns false if it does not exist, perhaps after an earlier attempt of this call. */
  @asyncCall
  async dropIndex(keyspace: string, name: string, options: CallOptions = {}): Promise<boolean> {
    return this.#changeIndex(keyspace, name, { case: "drop", value: true }, options);
  }

  /**
   * Creates the keyspaces that do not exist yet, all or none. Many instances can make this call at every startup. It fails with
   * `CHANGE_REFUSED` if a keyspace exists with other settings, or was dropped and still has its data. A new keyspace is empty.
   *
   * Every change of keyspaces is safe to repeat. Unless you set `deadlineMs`, it can exceed the client's deadline by 30 s.
   */
  @asyncCall
  async createKeyspaces(specs: readonly keyspaces.KeyspaceSpec[], options: CallOptions = {}): Promise<void> {
    await keyspaces.change(this.#router, { create: wire.list(specs, "specs").map(keyspaces.definition) }, options);
  }

  /** Lists the keyspaces that the nearest node knows. */
  @asyncCall
  async listKeyspaces(options: CallOptions = {}): Promise<keyspaces.KeyspaceInfo[]> {
    return (await keyspaces.topology(this.#router, options)).keyspaces.map(keyspaces.info);
  }

  /** Sets the default time to live for new writes. `null` removes it, which only a register keyspace allows. */
  @asyncCall
  async setKeyspaceTtl(keyspace: string, ttlMs: number | null, options: CallOptions = {}): Promise<void> {
    await keyspaces.change(this.#router, { setTtl: [{ name: keyspace, ttlMs: keyspaces.newTtl(ttlMs) }] }, options);
  }

  /** Drops keyspaces, and ignores names that do not exist. The cluster keeps their data for 24 hours, for `hansa keyspace undrop`. */
  @asyncCall
  async dropKeyspaces(names: readonly string[], options: CallOptions = {}): Promise<void> {
    await keyspaces.change(this.#router, { drop: keyspaces.names(names, "names") }, options);
  }

  /** Deletes keyspaces, dropped or not, with their data at once. This cannot be undone. Ignores names that do not exist. */
  @asyncCall
  async purgeKeyspaces(names: readonly string[], options: CallOptions = {}): Promise<void> {
    await keyspaces.change(this.#router, { purge: keyspaces.names(names, "names") }, options);
  }

  /** @internal */
  topology(): Promise<TopologyReply> {
    return keyspaces.topology(this.#router, {});
  }

  async #changeConsumer(value: MessageInitShape<typeof ConsumersRequestSchema>, options: CallOptions): Promise<void> {
    await execute(this.#router, { case: "consumers", value }, changePlan(options));
  }

  async #changeIndex(keyspace: string, name: string, action: IndexAction, options: CallOptions): Promise<boolean> {
    const value = { keyspace, name: indexes.text(name, "name"), action };
    const { reply } = await execute(this.#router, { case: "indexes", value }, changePlan(options));
    return reply.changed;
  }
}

/** Like a strong write, the request can be retried at any node. It does not name the level, which would need a grant. */
function changePlan(options: CallOptions): Plan {
  return { ...callOptions(options), effect: "write", level: "strong" };
}
