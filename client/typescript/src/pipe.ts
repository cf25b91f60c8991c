// One connection to a node, with its `Kv.Pipe` stream: many requests at once, and replies in any order.

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";

import { performance } from "./clock.js";
import { Code, Connection, MESSAGE_BYTES_MAX, type Call, type Metadata, type Status } from "./connection.js";
import type { Address, Dialer } from "./dial.js";
import { describe, HansaError, invalid, unreachable } from "./errors.js";
import { PipeReplySchema, PipeRequestSchema, type Hello, type PipeReply } from "./generated/hansa/v1/kv_pb.js";
import { Instant, Liveness } from "./liveness.js";
import { FailedAttempt } from "./retry.js";
import { Scope, Semaphore } from "./scope.js";
import * as wire from "./wire.js";

/** The number of requests that may wait for the transport. Others wait in the client, where they are known to be unsent. */
const OUTBOX_REQUESTS = 64;
/** A request is large if its encoding has more bytes than this. */
const SMALL_REQUEST_BYTES_MAX = 16 << 10;
/**
 * The maximum size of the large requests in flight. The node reads a stream in order, so a request that waited there for
 * memory would delay all later requests.
 */
const LARGE_IN_FLIGHT_BYTES_MAX = 12 << 20;

/** Receives observations about the node, whether or not a call is waiting. */
export interface PipeObserver {
  /** Without a reply, part of a message has arrived. */
  heard(reply?: wire.ReplyBody): void;
  /** Reports the time that a request or a ping took. */
  answeredIn(ms: number): void;
  silent(): void;
  broken(livedMs: number): void;
}

type Permits = [semaphore: Semaphore, count: number];

interface OpenRequest {
  resolve(reply: wire.ReplyBody): void;
  reject(error: unknown): void;
  /** Released when the node no longer counts the request. */
  slots: Permits[];
  sentAt: Instant;
}

/** The steps of an attempt that depend on its call. */
export interface Sender {
  /** Runs once the request can be sent, and can still stop it by throwing. */
  prepare(): void;
  /** Runs directly afterward, when the request may reach the node. */
  sent(): void;
  /** Runs while the request waits for a confirmed stream. Returns whether it should use another endpoint instead. */
  prefersOther(): boolean;
}

export class Pipe {
  /** The duration of the handshake. */
  readonly roundTripMs: number;
  /** Ends when the stream ends. */
  readonly #scope: Scope;
  readonly #connection: Connection;
  readonly #stream: Call;
  readonly #observer: PipeObserver;
  readonly #open = new Map<bigint, OpenRequest>();
  readonly #slots: Semaphore;
  /** For reads that wait for changes, so that they cannot delay other calls. */
  readonly #waitingSlots: Semaphore;
  readonly #largeBytes = new Semaphore(LARGE_IN_FLIGHT_BYTES_MAX);
  readonly #outbox = new Semaphore(OUTBOX_REQUESTS);
  #nextId = 1n;
  #users = 0;
  #isRetired = false;
  readonly #openedAt = performance.now();
  #whyEnded = "the client closed the connection";
  readonly #liveness: Liveness;
  #ping: { id: bigint; sentAt: Instant } | undefined;

  /** Connects and waits for the handshake within `attempt`. The pipe then lives at most as long as `lifetime`. */
  static async open(dialer: Dialer, address: Address, attempt: Scope, lifetime: Scope, observer: PipeObserver) {
    const context = await attempt.wait(dialer.secureContext(address));
    const scope = new Scope(lifetime);
    try {
      const connection = await Connection.open(address, context, attempt, scope);
      // Loaded last, so that probing a dead node does not run the application's callback.
      const metadata = await attempt.wait(dialer.metadata());
      // The node then reports that it is receiving a large request.
      metadata["hansa-progress"] = "1";
      // Every retry has an attempt number, so the node need not record the failure of a first attempt.
      metadata["hansa-attempts"] = "numbered";
      const askedAt = new Instant();
      const handshake = new Promise<Pipe>((resolve, reject) => {
        const notHansa = (why: string) =>
          unreachable(
            `this address is not the client port of a Hansa node (${why}): use the node's \`listen\` address`,
          );
        let pipe: Pipe | undefined;
        const stream = connection.call("Kv/Pipe", metadata, {
          message: (data) => {
            const reply = fromBinary(PipeReplySchema, data);
            if (pipe) return pipe.#deliver(reply);
            if (reply.body.case !== "hello") throw new Error("the first message is not a handshake");
            pipe = new Pipe(reply.body.value, askedAt, dialer.deadAfterMs, scope, connection, stream, observer);
            resolve(pipe);
          },
          ended: ({ code, message }) => {
            if (pipe) return pipe.#broke(message || "the node closed the stream");
            const isOtherService = code === Code.OK || code === Code.UNIMPLEMENTED || code === Code.INTERNAL;
            reject(isOtherService ? notHansa(message || "the stream ended without a handshake") : unreachable(message));
          },
        });
      });
      const pipe = await attempt.wait(handshake);
      if (!pipe.isOpen) throw unreachable("the connection broke after the handshake");
      return pipe;
    } catch (error) {
      scope.end();
      throw error;
    }
  }

  private constructor(
    readonly hello: Hello,
    askedAt: Instant,
    deadAfterMs: number,
    scope: Scope,
    connection: Connection,
    stream: Call,
    observer: PipeObserver,
  ) {
    this.#scope = scope;
    this.roundTripMs = performance.now() - askedAt.monotonic;
    this.#connection = connection;
    this.#stream = stream;
    this.#observer = observer;
    this.#slots = new Semaphore(hello.inFlightMax);
    this.#waitingSlots = new Semaphore(hello.waitingMax);
    const monitored = {
      bytesRead: () => connection.bytesRead,
      ping: () => this.#sendPing(),
      receiving: () => observer.heard(),
      silent: () => observer.silent(),
      dead: () => this.#broke(`the node sent nothing for ${deadAfterMs} ms`),
    };
    this.#liveness = new Liveness(monitored, deadAfterMs, askedAt);
    scope.onEnd(() => {
      this.#liveness.stop();
      const description = `the connection broke before the reply arrived: ${this.#whyEnded}`;
      const error = new HansaError({ kind: "unavailable", applied: "no", reason: "CONNECTION_BROKEN", description });
      for (const request of this.#open.values()) request.reject(new FailedAttempt("broken", error));
      this.#open.clear();
    });
  }

  get isOpen(): boolean {
    return !this.#scope.ended;
  }

  /** Closes the connection once its calls have finished. */
  retire(): void {
    this.#isRetired = true;
    if (this.#users === 0) this.#scope.end();
  }

  /** Sends a request and waits for its reply. If the scope ends first, the request is cancelled. */
  async request(
    scope: Scope,
    body: wire.RequestBody,
    { prepare, sent, prefersOther }: Sender,
  ): Promise<wire.ReplyBody> {
    this.#users += 1;
    try {
      const slots = await this.#reserve(scope, body);
      const id = this.#nextId++;
      let data: Uint8Array;
      try {
        // Nothing may be awaited between the last check and the write.
        while (this.isOpen && !this.#liveness.isConfirmed) {
          await scope.wait(this.#liveness.probe());
          if (!this.isOpen) throw new FailedAttempt("closedWhileIdle", unreachable("the connection broke"));
          if (prefersOther()) throw new FailedAttempt("notSent", unreachable("the node does not answer pings"));
        }
        scope.throwIfEnded();
        if (!this.isOpen) throw notSent();
        prepare();
        data = encode(id, body);
      } catch (error) {
        release([...slots, [this.#outbox, 1]]);
        throw error;
      }
      const reply = new Promise<wire.ReplyBody>((resolve, reject) => {
        this.#open.set(id, { resolve, reject, slots, sentAt: new Instant() });
      });
      sent();
      this.#stream.write(data, () => this.#outbox.release());
      try {
        return await scope.wait(reply);
      } finally {
        this.#cancel(id);
      }
    } finally {
      this.#leave();
    }
  }

  /** Whether `unary` can be used. A proxy can end a connection for new calls long before it ends the stream. */
  get acceptsCalls(): boolean {
    return this.isOpen && this.#connection.acceptsCalls;
  }

  /** Makes a call outside the stream. Requires `acceptsCalls`. */
  async unary(method: string, request: Uint8Array, metadata: Metadata, scope: Scope) {
    this.#users += 1;
    let call: Call | undefined;
    try {
      return await scope.wait(
        new Promise<{ reply?: Uint8Array; status: Status }>((resolve) => {
          let reply: Uint8Array | undefined;
          call = this.#connection.call(method, metadata, {
            message: (data) => void (reply = data),
            ended: (status) => resolve({ reply, status }),
          });
          call.write(request);
          call.finish();
        }),
      );
    } finally {
      call?.cancel();
      this.#leave();
    }
  }

  #broke(why: string): void {
    if (!this.isOpen) return;
    this.#whyEnded = why;
    this.#scope.end();
    this.#observer.broken(performance.now() - this.#openedAt);
  }

  #leave(): void {
    this.#users -= 1;
    if (this.#isRetired) this.retire();
  }

  /** Takes a place in the outbox and the request's slots. Returns the slots. */
  async #reserve(scope: Scope, body: wire.RequestBody): Promise<Permits[]> {
    const waits = body.case === "changes" || body.case === "pull";
    const slots: Permits[] = [[waits ? this.#waitingSlots : this.#slots, 1]];
    const size = spareBytes(body, SMALL_REQUEST_BYTES_MAX) < 0 ? encode(this.#nextId, body).length : 0;
    // The bytes come first, so that a request does not hold a slot while it waits for them.
    if (size > SMALL_REQUEST_BYTES_MAX) slots.unshift([this.#largeBytes, size]);
    const waiting = new Scope(scope);
    waiting.onEnd(this.#scope.onEnd(() => waiting.end()));
    const held: Permits[] = [];
    try {
      for (const [semaphore, count] of [...slots, [this.#outbox, 1] as const]) {
        await semaphore.acquire(waiting, count);
        held.push([semaphore, count]);
      }
      return slots;
    } catch {
      release(held);
      throw scope.ended ?? notSent();
    } finally {
      waiting.end();
    }
  }

  /** Does nothing if the request has been answered. */
  #cancel(id: bigint): void {
    const request = this.#open.get(id);
    if (!request) return;
    this.#open.delete(id);
    const cancel = toBinary(PipeRequestSchema, create(PipeRequestSchema, { id, cancel: true }));
    this.#stream.write(cancel, () => release(request.slots));
  }

  #deliver({ id, body }: PipeReply): void {
    this.#liveness.heard();
    this.#observer.heard(body);
    // A report of progress has the ID 0, which no request or ping has.
    const request = this.#open.get(id);
    const ping = id === this.#ping?.id ? this.#ping : undefined;
    const sentAt = (ping ?? request)?.sentAt;
    if (sentAt) {
      this.#liveness.answered(sentAt, ping !== undefined);
      this.#observer.answeredIn(performance.now() - sentAt.monotonic);
    }
    if (!request) return;
    this.#open.delete(id);
    release(request.slots);
    request.resolve(body);
  }

  #sendPing(): void {
    this.#ping = { id: this.#nextId++, sentAt: new Instant() };
    this.#stream.write(toBinary(PipeRequestSchema, create(PipeRequestSchema, { id: this.#ping.id, ping: true })));
  }
}

function release(held: Permits[]): void {
  for (const [semaphore, count] of held) semaphore.release(count);
}

/** Subtracts an upper bound of a value's encoded size, so that a small request is encoded only once. Stops below 0. */
function spareBytes(value: unknown, spare: number): number {
  // A tag, and a length or a number.
  spare -= 16;
  if (typeof value === "string") return spare - 3 * value.length;
  if (ArrayBuffer.isView(value)) return spare - value.byteLength;
  if (typeof value !== "object" || value === null) return spare;
  for (const field of Object.values(value)) {
    if (spare < 0) break;
    spare = spareBytes(field, spare);
  }
  return spare;
}

function notSent(): FailedAttempt {
  return new FailedAttempt("notSent", unreachable("the connection broke"));
}

/** A request that is too large would end the stream and all calls on it, so it is rejected here. */
function encode(id: bigint, body: wire.RequestBody): Uint8Array {
  let why;
  try {
    const data = toBinary(PipeRequestSchema, create(PipeRequestSchema, { id, body }));
    if (data.length <= MESSAGE_BYTES_MAX) return data;
    why = `the request is too large (${data.length} bytes) and was not sent: a value can have at most 1 MiB, and a request 4 MiB`;
  } catch (error) {
    why = `the request was not sent: ${describe(error)}`;
  }
  throw new FailedAttempt("permanent", invalid(why));
}
