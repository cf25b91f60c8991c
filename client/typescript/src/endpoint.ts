// One endpoint: its address, its health and its pipe.
//
// Connecting and health tracking run in the background. A call only waits for their results, so a short deadline or a
// cancellation cannot hide a failure.

import {
  create,
  fromBinary,
  toBinary,
  type DescMessage,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
} from "@bufbuild/protobuf";

import { performance } from "./clock.js";
import { Code } from "./connection.js";
import type { Address, Dialer } from "./dial.js";
import { describe, invalid, unreachable } from "./errors.js";
import { Admin, type TopologyReply } from "./generated/hansa/v1/admin_pb.js";
import { SILENT_AFTER_MS } from "./liveness.js";
import { Pipe, type PipeObserver } from "./pipe.js";
import type { Lane } from "./request-ids.js";
import { RetryBudget } from "./retry.js";
import { ignore, Interrupted, jitter, Scope } from "./scope.js";
import { statusError } from "./status.js";
import * as wire from "./wire.js";
import { WriteHealth, type WriteClass } from "./write-health.js";

/** The first and the longest pause between background attempts to reconnect. */
const RECONNECT_PAUSE_MIN_MS = 50;
const RECONNECT_PAUSE_MAX_MS = 1000;
/** Without this limit, a client with revoked credentials would make one TLS handshake per call. */
const REAUTHENTICATE_EVERY_MS = 1000;

/** The state that all endpoints of a client share. */
export class Shared {
  /** Ends when the client has closed. */
  readonly lifetime = new Scope();
  /** The cluster of the first node that answered, or a cluster that was restored from it. */
  clusterId: string | undefined;
  /** How often the client has moved to a restored cluster, whose topology epochs start again. */
  clusterMoves = 0;
  /** The pipes to that cluster, of which some may have closed. */
  pipes: Pipe[] = [];
  /** The newest clock value that any node has reported. Replies to pings keep it fresh while the client is idle. */
  newestHlc = 0n;
  newestEpoch = 0n;
  /** Nodes remember a bounded number of lanes, so the pool grows only to the peak number of concurrent writes. */
  idleLanes: Lane[] = [];
  /** Makes discovery fetch the topology early. */
  rediscover: () => void = ignore;

  constructor(
    readonly dialer: Dialer,
    readonly connectTimeoutMs: number,
  ) {}

  /** Replaces a clock value that came from a node with a fast clock, and discards the lanes that may have used it. */
  resetClock(hlc: bigint): void {
    this.newestHlc = hlc;
    this.idleLanes = [];
  }

  /** Moves to a cluster that was restored from the current one, unless a pipe to the current one is still open. */
  moveIfRestored({ hello }: Pipe): void {
    if (!hello.predecessors.some((it) => it === this.clusterId) || this.pipes.some((it) => it.isOpen)) return;
    this.clusterId = hello.clusterId;
    this.clusterMoves += 1;
    this.newestEpoch = hello.epoch;
    this.resetClock(hello.serverHlc);
    this.rediscover();
  }

  observe(reply: wire.ReplyBody): void {
    const hlc = wire.serverHlc(reply);
    if (hlc > this.newestHlc) this.newestHlc = hlc;
    const epoch = (reply.case === "hello" ? reply.value : wire.header(reply))?.epoch ?? 0n;
    if (epoch > this.newestEpoch) {
      if (this.newestEpoch > 0n) this.rediscover();
      this.newestEpoch = epoch;
    }
  }
}

/**
 * Only discovery changes an endpoint's role. A `standby` node may not have its data yet, or has left the cluster. A
 * discovered endpoint that is not in the topology is `gone`, and gets no calls.
 */
export type Role = "active" | "standby" | "gone";

export class Endpoint {
  readonly url: string;
  region: string | undefined;
  node: string | undefined;
  roundTripMs: number | undefined;
  down = false;
  silent = false;
  readonly writes: Record<WriteClass, WriteHealth> = {
    local: new WriteHealth(),
    remote: new WriteHealth(),
    default: new WriteHealth(),
  };
  readonly retries = new RetryBudget();
  #role: Role;
  #pipe: Pipe | undefined;
  /** The connection attempt in progress, which all calls share. */
  #attempt: Promise<Pipe> | undefined;
  #isReconnecting = false;
  #isShuttingDown = false;
  #reauthenticatedAt = -Infinity;

  constructor(
    private readonly shared: Shared,
    readonly address: Address,
    private readonly configuredRegion: string | undefined,
    readonly isDiscovered: boolean,
  ) {
    this.url = address.url;
    this.region = configuredRegion;
    this.#role = isDiscovered ? "gone" : "active";
  }

  get role(): Role {
    return this.#role;
  }

  /** Calls in flight continue, whatever the new role is. */
  set role(role: Role) {
    this.#role = role;
    if (role === "gone" && this.#pipe) this.retire(this.#pipe);
  }

  /** Returns the open pipe, and connects first if there is none. */
  connect(): Promise<Pipe> {
    if (this.#pipe?.isOpen) return Promise.resolve(this.#pipe);
    if (!this.#attempt) {
      this.#attempt = this.#open();
      this.#attempt.catch(ignore);
    }
    return this.#attempt;
  }

  /** Replaces the pipe with a new one. Calls in flight on the old pipe continue. */
  retire(pipe: Pipe): void {
    if (pipe !== this.#pipe) return;
    this.#pipe = undefined;
    pipe.retire();
    this.#reconnect(RECONNECT_PAUSE_MIN_MS);
  }

  /** Handles `UNAUTHENTICATED`. Returns true if the next call uses another connection, which may have newer credentials. */
  reauthenticate(pipe: Pipe): boolean {
    if (!this.shared.dialer.isRenewable) return false;
    if (pipe === this.#pipe) {
      if (performance.now() - this.#reauthenticatedAt < REAUTHENTICATE_EVERY_MS) return false;
      this.#reauthenticatedAt = performance.now();
      this.retire(pipe);
    }
    return true;
  }

  /** Requests the topology. A node that has connected gets the connect timeout to answer. */
  async topology(parent: Scope): Promise<TopologyReply> {
    await parent.wait(this.connect());
    const scope = new Scope(parent, { timeoutMs: this.shared.connectTimeoutMs });
    try {
      return await this.admin(Admin.method.topology, {}, scope);
    } catch (error) {
      throw error instanceof Interrupted && !parent.ended ? unreachable(`${this.url}: no reply in time`) : error;
    } finally {
      scope.end();
    }
  }

  /** Calls a method of the `Admin` service. A call that changes something passes `sending`, which runs before it is sent. */
  async admin<Input extends DescMessage, Output extends DescMessage>(
    { name, input, output }: DescMethodUnary<Input, Output>,
    request: MessageInitShape<Input>,
    scope: Scope,
    sending?: () => void,
  ): Promise<MessageShape<Output>> {
    if (this.#pipe?.isOpen && !this.#pipe.acceptsCalls) this.retire(this.#pipe);
    const pipe = await scope.wait(this.connect());
    const metadata = await scope.wait(this.shared.dialer.metadata());
    scope.throwIfEnded();
    if (!pipe.acceptsCalls) throw unreachable(`${this.url}: the connection broke`);
    sending?.();
    const { reply, status } = await pipe.unary(
      `Admin/${name}`,
      toBinary(input, create(input, request)),
      metadata,
      scope,
    );
    if (status.code === Code.OK && reply) return fromBinary(output, reply);
    const error = statusError(status, sending !== undefined);
    if (error.reason === "UNAUTHENTICATED") this.reauthenticate(pipe);
    throw error;
  }

  async #open(): Promise<Pipe> {
    const { dialer, lifetime, connectTimeoutMs } = this.shared;
    const attempt = new Scope(lifetime);
    attempt.sleepWhileRunning(connectTimeoutMs).then(() => attempt.end(new Interrupted("deadline")), ignore);
    attempt.sleepWhileRunning(SILENT_AFTER_MS).then(this.#observer.silent, ignore);
    try {
      const pipe = await Pipe.open(dialer, this.address, attempt, lifetime, this.#observer).catch((error: unknown) => {
        const why = error instanceof Interrupted ? "no handshake within the connect timeout" : describe(error);
        throw unreachable(`${this.url}: ${why}`);
      });
      this.#accept(pipe);
      return pipe;
    } catch (error) {
      if (!this.down) this.shared.rediscover();
      this.down = true;
      this.#reconnect(RECONNECT_PAUSE_MIN_MS);
      throw error;
    } finally {
      attempt.end();
      this.#attempt = undefined;
    }
  }

  /** Checks the handshake against the configuration and the other endpoints. */
  #accept(pipe: Pipe): void {
    const { hello } = pipe;
    const reject = (why: string, reason = "WRONG_ENDPOINT") => {
      pipe.retire();
      return invalid(`${this.url} ${why}`, "endpoints", reason);
    };
    if (!isSupported(hello.version)) {
      const why = `runs Hansa \`${hello.version}\`, but this client needs version 0.5.0 or later: upgrade the node`;
      throw reject(why, "NOT_SERVED");
    }
    // An endpoint that has never answered for the current cluster may belong to a test copy.
    if (this.node !== undefined) this.shared.moveIfRestored(pipe);
    const clusterId = (this.shared.clusterId ??= hello.clusterId);
    if (clusterId !== hello.clusterId) {
      const clusters = `cluster \`${hello.clusterId}\`, but another endpoint belongs to \`${clusterId}\``;
      const advice = "use endpoints of one cluster only, or wait until the new cluster is restored";
      throw reject(`belongs to ${clusters}: ${advice}`);
    }
    if (this.configuredRegion !== undefined && this.configuredRegion !== hello.region) {
      const regions = `region \`${hello.region}\` but was configured as \`${this.configuredRegion}\``;
      throw reject(`is in ${regions}: correct the endpoint's region`);
    }
    this.shared.pipes = [...this.shared.pipes.filter((it) => it.isOpen), pipe];
    this.shared.observe({ case: "hello", value: hello });
    // Smoothed by one eighth, as in TCP (RFC 6298).
    this.roundTripMs = ((this.roundTripMs ?? pipe.roundTripMs) * 7 + pipe.roundTripMs) / 8;
    this.region = hello.region;
    this.node = hello.node;
    this.down = this.silent = false;
    this.#pipe = pipe;
    // The node may have restarted.
    Object.values(this.writes).forEach((it) => it.completed());
  }

  readonly #observer: PipeObserver = {
    heard: (reply) => {
      this.silent = false;
      if (!reply?.case) return;
      this.shared.observe(reply);
      const isShuttingDown = reply.case === "error" && reply.value.reason === "SHUTTING_DOWN";
      if (isShuttingDown && !this.#isShuttingDown) this.shared.rediscover();
      this.#isShuttingDown = isShuttingDown;
    },
    answeredIn: (ms) => {
      // A handshake looks slow if the application blocked the event loop meanwhile. Any reply gives an upper bound.
      this.roundTripMs = Math.min(this.roundTripMs ?? ms, ms);
    },
    silent: () => {
      if (!this.silent) this.shared.rediscover();
      this.silent = true;
    },
    broken: (livedMs) => {
      // A responsive node may close a stream for harmless reasons, so it keeps its rank unless reconnecting fails.
      if (this.silent && !this.#pipe?.isOpen) this.down = true;
      this.shared.rediscover();
      // A node that closes every new stream must not cause a busy loop.
      this.#reconnect(livedMs < RECONNECT_PAUSE_MAX_MS ? RECONNECT_PAUSE_MAX_MS : RECONNECT_PAUSE_MIN_MS);
    },
  };

  /** Reconnects in the background until the endpoint has a pipe or leaves the topology, or the client closes. */
  #reconnect(firstPauseMs: number): void {
    if (this.#isReconnecting) return;
    this.#isReconnecting = true;
    const run = async () => {
      for (let pause = firstPauseMs; ; pause = Math.min(pause * 2, RECONNECT_PAUSE_MAX_MS)) {
        await this.shared.lifetime.sleep(jitter(pause));
        if (this.#role === "gone" || this.#pipe?.isOpen) break;
        void this.connect();
      }
      this.#isReconnecting = false;
    };
    run().catch(ignore);
  }
}

/** Whether a node has version 0.5.0 or later. An older node would ignore some options of a request. */
function isSupported(version: string): boolean {
  const [, major = 0, minor = 0] = /^(\d+)\.(\d+)/.exec(version) ?? [];
  return Number(major) > 0 || Number(minor) >= 5;
}
