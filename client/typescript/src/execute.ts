// Executes a call: selects an endpoint, sends an attempt, and retries where retry.ts allows it.

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { clearTimeout, performance, setTimeout } from "./clock.js";
import type { Endpoint } from "./endpoint.js";
import { amend, HansaError, invalid, unreachable } from "./errors.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import type { Pipe } from "./pipe.js";
import * as ids from "./request-ids.js";
import { checkResidency } from "./residency.js";
import { FailedAttempt, failureOf, needsQuorum, targetAfterUnknown, type Effect, type RetryTarget } from "./retry.js";
import { DEADLINE_MAX_MS, HEDGE_AFTER_MS, type Router } from "./router.js";
import { Interrupted, jitter, Scope } from "./scope.js";
import type { SessionState } from "./session-state.js";
import type { CallOptions, Level, Receipt } from "./types.js";
import * as wire from "./wire.js";
import { STALLED_AFTER_MS, WriteHealth, type WriteClass } from "./write-health.js";

/** A call that has applied nothing fails after this many pauses. A write with an unknown outcome continues until its deadline. */
const PAUSES_MAX = 2;
const PAUSE_MIN_MS = 50;
const PAUSE_MAX_MS = 500;
/** The node's deadline precedes the caller's by a round trip and this margin, so that the node's reason arrives in time. */
const REPLY_MARGIN_MS = 10;
const TRACEPARENT_LENGTH_MAX = 512;
/** Other reads wait for changes, concern one node or are expensive. */
const HEDGED = new Set(["get", "batchGet", "scan", "members", "queryIndex"]);
/** These errors show that a node completes writes. A stalled node can still return the others. */
const WRITE_OUTCOMES = new Set([
  "CONDITION_FAILED",
  "NOT_UNIQUE",
  "CONTENDED",
  "QUORUM_UNREACHABLE",
  "SESSION_UNAVAILABLE",
]);

export type Operation = wire.RequestBody["case"];
export type BodyInit = NonNullable<MessageInitShape<typeof pb.PipeRequestSchema>["body"]>;
export type ReplyOf<O extends Operation> = Extract<wire.ReplyBody, { case: O }>["value"];

/** Everything about a call that is the same in each attempt, except its body. */
export interface Plan extends CallOptions {
  effect: Effect;
  /** The level that decides routing and retries. */
  level?: Level | "default";
  /** The request options that the operation sets. */
  options?: Pick<
    Partial<pb.RequestOptions>,
    "level" | "maxStalenessMs" | "wishes" | "ackRegions" | "unlessEtag" | "fields"
  >;
  session?: SessionState;
  repeats?: ids.Unfinished;
  /** The node to try first, in place of the nearest one. */
  node?: string;
  /** The default is the scope of all the application's calls. */
  parent?: Scope;
}

export interface Executed<Reply> {
  reply: Reply;
  receipt: Receipt;
  /** For a batch write, the error of each failed item at the item's position. */
  itemErrors: (HansaError | undefined)[];
}

export async function execute<O extends Operation>(
  router: Router,
  body: BodyInit & { case: O },
  plan: Plan,
): Promise<Executed<ReplyOf<O>>> {
  const request = create(pb.PipeRequestSchema, { body }).body as wire.RequestBody;
  const { reply, receipt, itemErrors } = await new Call(router, request, plan).run();
  return { reply: reply.value as ReplyOf<O>, receipt, itemErrors };
}

class Call {
  readonly #scope: Scope;
  readonly #startedAt = performance.now();
  readonly #totalMs: number;
  readonly #level: Level | "default";
  /** Whether the call names level regional, or a node has reported that this is the keyspace's default. */
  #isRegional: boolean;
  /** Undefined for a read. */
  readonly #writeClass: WriteClass | undefined;
  #attempts = 0;
  #pauses = 0;
  /** The endpoints tried since the last pause. */
  readonly #tried = new Set<Endpoint>();
  /** The latest error of each endpoint that could not serve the call. */
  readonly #failures = new Map<Endpoint, HansaError>();
  #lastEndpoint: Endpoint | undefined;
  #waitsFor: "session" | "connection" | "slot" | "confirmation" | "reply" = "connection";
  /** Whether an attempt may have been applied. */
  #isUnknown: boolean;
  #itemErrors: (HansaError | undefined)[] = [];
  #lane: ids.Lane | undefined;
  #number: ids.RequestNumber | undefined;
  /** The ID of the first attempt that may have been applied, or else of the latest attempt. */
  #named: ids.Unfinished | undefined;
  /** The destination of this call's first attempt that may have been applied. */
  #first: { endpoint: Endpoint; node: string } | undefined;
  /** The error that listed the only regions that serve the keys. */
  #residency: HansaError | undefined;
  /** The regions that could not reach a majority. */
  readonly #cutOff = new Set<string | undefined>();
  /** The first error of such a region, while the call is trying the other regions. */
  #noQuorum: HansaError | undefined;
  #hasReauthenticated = false;
  #hasReconnected = false;
  #hasResetClock = false;
  /** The endpoint and the clock value for the attempt after a clock reset. The fast node may have sent more values since. */
  #resend: { endpoint: Endpoint; issued: bigint } | undefined;

  constructor(
    private readonly router: Router,
    private readonly body: wire.RequestBody,
    private readonly plan: Plan,
  ) {
    this.#totalMs = wire.duration(plan.deadlineMs ?? router.deadlineMs, "deadlineMs", 1, DEADLINE_MAX_MS);
    this.#level = plan.level ?? "default";
    this.#isRegional = [plan.options, ...(plan.options?.wishes ?? [])].some((it) => it?.level === pb.Level.REGIONAL);
    if (plan.effect === "read") this.#writeClass = undefined;
    else if (this.#level === "strong" || plan.options?.ackRegions) this.#writeClass = "remote";
    else this.#writeClass = this.#level === "default" ? "default" : "local";
    this.#isUnknown = plan.repeats !== undefined;
    this.#number = this.#named = plan.repeats;
    this.#scope = new Scope(plan.parent ?? router.calls, { signal: plan.signal, timeoutMs: this.#totalMs });
  }

  async run(): Promise<Executed<wire.ReplyBody>> {
    try {
      this.#scope.throwIfEnded();
      const reply = await (this.plan.session ? this.#inSession(this.plan.session) : this.#inOwnLane());
      const header = wire.header(reply);
      if (reply.case !== this.body.case || !header) throw wire.badReply(this.plan.effect !== "read");
      const receipt = wire.receipt(header, {
        attempts: this.#attempts,
        elapsedMs: performance.now() - this.#startedAt,
        requestId: this.#named && ids.formatRequestId(this.#named),
      });
      if (receipt.level === "regional" && receipt.servedIn) this.router.pinRegion(receipt.servedIn);
      return { reply, receipt, itemErrors: this.#itemErrors };
    } catch (thrown) {
      const error = thrown instanceof Interrupted ? this.#interruption(thrown) : thrown;
      throw error instanceof HansaError ? this.#finalError(error) : error;
    } finally {
      this.#scope.end();
    }
  }

  get #leftMs(): number {
    return this.#startedAt + this.#totalMs - performance.now();
  }

  /** A clear and the changes to a consumer or an index have no request ID. */
  get #needsNumber(): boolean {
    const { effect, repeats } = this.plan;
    return effect !== "read" && effect !== "clear" && !repeats && !["consumers", "indexes"].includes(this.body.case);
  }

  /** Whether the call may be at level strong, and asks for nothing that depends on the serving region. */
  get #needsMajority(): boolean {
    const { level, ackRegions } = this.plan.options ?? {};
    return !ackRegions && (this.#level === "strong" || level === pb.Level.STRONG || level === pb.Level.UNSPECIFIED);
  }

  async #inSession(session: SessionState): Promise<wire.ReplyBody> {
    this.#waitsFor = "session";
    await session.turn.acquire(this.#scope);
    try {
      this.#waitsFor = "connection";
      if (this.#needsNumber) this.#takeNumber(session.lane);
      const reply = await this.#retry();
      this.#updateSession(reply);
      return reply;
    } finally {
      session.issued = max(session.issued, this.router.shared.newestHlc);
      session.turn.release();
    }
  }

  async #inOwnLane(): Promise<wire.ReplyBody> {
    if (!this.#needsNumber) return this.#retry();
    // A clock reset replaces the list, which also discards the lanes that are in use.
    const { idleLanes } = this.router.shared;
    const lane = idleLanes.pop() ?? new ids.Lane();
    this.#takeNumber(lane);
    try {
      const reply = await this.#retry();
      if (!this.#itemErrors.some((it) => it?.applied === "maybe")) idleLanes.push(lane);
      return reply;
    } catch (error) {
      // A later write in this lane could replace the node's record of an unknown outcome, which `repeat` needs.
      if (!this.#isUnknown) idleLanes.push(lane);
      throw error;
    }
  }

  #takeNumber(lane: ids.Lane): void {
    [this.#lane, this.#number] = [lane, lane.take()];
  }

  /** Makes attempts until one succeeds or no further attempt is allowed. */
  async #retry(): Promise<wire.ReplyBody> {
    const { repeats } = this.plan;
    // A new process does not know yet which endpoint leads to which node.
    if (repeats && this.#isRegional) await this.router.pinRegionOf(repeats.node, this.#scope);
    else if (repeats && repeats.level !== "strong") await this.router.findNode(repeats.node, this.#scope);
    let tooOld: HansaError | undefined;
    for (;;) {
      const endpoint = (this.#lastEndpoint = await this.#choose());
      this.#attempts += 1;
      try {
        const reply = await (this.#writeClass ? this.#write(endpoint, this.#writeClass) : this.#hedgedRead(endpoint));
        endpoint.retries.succeeded();
        return reply;
      } catch (failed) {
        if (!(failed instanceof FailedAttempt)) throw failed;
        this.#scope.throwIfEnded();
        const { error } = failed;
        if (error.field === "options.home_region" && !this.#isRegional) {
          this.#isRegional = true;
          continue;
        }
        // An error about the request, such as RESIDENCY, would hide that the endpoints that can serve it are down.
        if (error.temporary || ["WRONG_ENDPOINT", "NOT_SERVED"].includes(error.reason)) {
          this.#failures.set(endpoint, error);
        }
        // An endpoint that is down would otherwise hide this error forever.
        if (error.reason === "CURSOR_TOO_OLD") tooOld = error;
        if (failed.failure === "noQuorum") this.#noQuorum ??= error;
        // This write's outcome is now unknown, so it continues until its deadline.
        if (failed.failure === "broken" && this.#writeClass) this.#noQuorum = undefined;
        if (!(await this.#prepareRetry(endpoint, failed))) {
          if (this.#noQuorum && (error.temporary || failed.failure !== "permanent")) throw this.#noQuorum;
          throw tooOld ?? (error.kind === "unreachable" ? this.#mostInformativeError() : error);
        }
      }
    }
  }

  /** Returns whether to make another attempt, after any pause that the failure requires. */
  async #prepareRetry(endpoint: Endpoint, { failure, error }: FailedAttempt): Promise<boolean> {
    if (failure === "permanent" || this.#target === "nowhere") return false;
    if (failure === "clockAhead") {
      this.#tried.delete(endpoint);
      return true;
    }
    if (failure === "closedWhileIdle" && !this.#hasReconnected) {
      this.#hasReconnected = true;
      this.#tried.delete(endpoint);
      return true;
    }
    if (failure === "limited") {
      if (this.#noQuorum) return false;
      // The random part keeps many waiting calls from returning at the same moment.
      const pause = (error.retryAfterMs ?? 0) + Math.min(PAUSE_MIN_MS * this.#attempts, PAUSE_MAX_MS) * Math.random();
      if (pause + (endpoint.roundTripMs ?? 0) + REPLY_MARGIN_MS >= this.#leftMs) return false;
      this.#tried.delete(endpoint);
      await this.#scope.sleep(pause);
      return true;
    }
    if (failure === "unauthenticated") {
      if (this.#hasReauthenticated) return false;
      this.#hasReauthenticated = true;
      this.#tried.delete(endpoint);
      return true;
    }
    if (error.regions.length > 0) {
      this.#residency = error;
      // If this endpoint is in an allowed region, the user is not, and no other endpoint can help.
      if (this.#mayServe(endpoint) || !this.router.order().some((it) => this.#mayServe(it))) return false;
    }
    if (this.#noQuorum) return true;
    if (failure === "overloaded" && !this.#isUnknown) this.#recordOverload(endpoint);
    const mayPause = this.#pauses < PAUSES_MAX;
    if (!this.#isUnknown && !mayPause && this.#allowed().every((it) => this.#tried.has(it))) return false;
    if (failure === "overloaded" && mayPause && 1.5 * (error.retryAfterMs ?? 0) < this.#leftMs) {
      this.#tried.delete(endpoint);
      await this.#pause(error.retryAfterMs);
    }
    return true;
  }

  /** Charges a rejection to the retry budget, and makes the call skip the endpoints whose budget is exhausted. */
  #recordOverload(endpoint: Endpoint): void {
    const now = performance.now();
    endpoint.retries.rejected(now);
    if (endpoint.retries.isExhausted(now)) this.#pauses = Math.max(this.#pauses, PAUSES_MAX);
    for (const it of this.router.endpoints) if (it.retries.isExhausted(now)) this.#tried.add(it);
  }

  get #target(): RetryTarget {
    if (!this.#isUnknown) return "anywhere";
    return targetAfterUnknown(this.plan.effect, this.#level);
  }

  /** Returns the best endpoint that has not been tried. If all have been tried, a new round starts after a pause. */
  async #choose(): Promise<Endpoint> {
    for (;;) {
      const allowed = this.#allowed();
      if (this.#noQuorum && allowed.every((it) => this.#tried.has(it))) throw this.#noQuorum;
      if (allowed.length === 0) throw this.#residency ?? unreachable(this.#describeNoEndpoint());
      const untried = allowed.filter((it) => !this.#tried.has(it));
      const endpoint = untried.find((it) => it === this.#resend?.endpoint) ?? untried[0];
      if (endpoint) {
        this.#tried.add(endpoint);
        return endpoint;
      }
      this.#tried.clear();
      await this.#pause();
    }
  }

  #describeNoEndpoint(): string {
    const home = this.router.regionalHome;
    if (this.#isRegional && home !== undefined) {
      return `no endpoint is in region \`${home}\`, and level regional does not fail over: add an endpoint there`;
    }
    return this.#first
      ? `cannot retry: no endpoint is left for node \`${this.#first.node}\`, which received the first attempt`
      : "no endpoint is in the home region, and the client is restricted to that region: add an endpoint there";
  }

  /** Returns the endpoints that the next attempt may use, best first. */
  #allowed(): Endpoint[] {
    let order = this.router.order(this.#writeClass).filter((it) => this.#mayServe(it));
    const home = this.router.regionalHome;
    // `#connect` checks an endpoint whose region is not known yet.
    if (this.#isRegional && home !== undefined) order = order.filter((it) => (it.region ?? home) === home);
    if (this.#noQuorum) order = order.filter((it) => !it.down && !it.silent && !this.#cutOff.has(it.region));
    const first = this.#first;
    if (first) return this.#target === "sameNode" ? order.filter((it) => it === first.endpoint) : order;
    const { node, repeats } = this.plan;
    if (node !== undefined) {
      // Only the node that delivered a change accepts its acknowledgment, so an acknowledgment still tries a silent node.
      const isPreferred = (it: Endpoint) => it.node === node && !it.down && (!it.silent || this.body.case === "ack");
      return order.sort((a, b) => Number(isPreferred(b)) - Number(isPreferred(a)));
    }
    // Without a quorum, only the node that received a write can recognize it. Other nodes report an unknown outcome.
    const original = repeats && !needsQuorum(repeats.level) ? order.filter((it) => it.node === repeats.node) : [];
    return original.length > 0 ? original : order;
  }

  #mayServe({ region }: Endpoint): boolean {
    return !this.#residency || region === undefined || this.#residency.regions.includes(region);
  }

  #pause(hintMs?: number): Promise<void> {
    const backoff = Math.min(PAUSE_MIN_MS * 4 ** this.#pauses, PAUSE_MAX_MS);
    this.#pauses += 1;
    return this.#scope.sleep(hintMs === undefined ? jitter(backoff) : hintMs / 2 + jitter(hintMs));
  }

  /** Reads at one endpoint, and also at the next one if the first is slow. The first reply wins. */
  async #hedgedRead(endpoint: Endpoint): Promise<wire.ReplyBody> {
    if (!HEDGED.has(this.body.case)) return this.#read(endpoint, this.#scope);
    const scope = new Scope(this.#scope);
    try {
      let isFirstPending = true;
      const first = this.#read(endpoint, scope).finally(() => (isFirstPending = false));
      const other = await Promise.race([first.then(() => undefined), this.#hedgeTarget(endpoint, scope)]);
      if (!other) return await first;
      this.#attempts += 1;
      this.#tried.add(other);
      const second = this.#read(other, scope).then((reply) => {
        if (isFirstPending) endpoint.silent = true;
        return reply;
      });
      return await Promise.any([first, second]).catch(() => first);
    } finally {
      scope.end();
    }
  }

  /** Waits until a read may be hedged, and returns the second endpoint. */
  async #hedgeTarget(first: Endpoint, scope: Scope): Promise<Endpoint> {
    // Other levels may have to wait for the farthest region.
    const involved = this.plan.options?.level === pb.Level.EVENTUAL ? [first] : this.router.order();
    const pause = HEDGE_AFTER_MS + Math.max(0, ...involved.map((it) => it.roundTripMs ?? 0));
    for (;;) {
      await scope.sleep(pause);
      const other = this.#allowed().find((it) => !this.#tried.has(it));
      if (other && (first.silent || this.router.takeHedge())) return other;
    }
  }

  async #read(endpoint: Endpoint, scope: Scope): Promise<wire.ReplyBody> {
    const pipe = await this.#connect(endpoint, scope);
    const reply = await pipe.request(scope, this.body, {
      prepare: () => this.#setOptions(endpoint),
      sent: () => (this.#waitsFor = "reply"),
      prefersOther: () => this.#prefersOther(endpoint),
    });
    if (reply.case !== "error") {
      this.router.readAnswered();
      return reply;
    }
    // The loser of a hedged read must not replace the winner's token.
    scope.throwIfEnded();
    this.#updateSession(reply);
    const error = wire.error(reply.value, true);
    // A cursor is valid in every region, and a stream that stayed in a cut-off region would never advance.
    if (this.body.case === "changes" && error.reason === "QUORUM_UNREACHABLE") throw new FailedAttempt("node", error);
    throw this.#rejection(endpoint, pipe, error);
  }

  async #write(endpoint: Endpoint, writeClass: WriteClass): Promise<wire.ReplyBody> {
    const pipe = await this.#connect(endpoint, this.#scope);
    const { node } = pipe.hello;
    // A healthy node can take seconds for these requests, which says nothing about other writes.
    const isLong = ["batchWrite", "clear", "indexes"].includes(this.body.case);
    const health = isLong ? new WriteHealth() : endpoint.writes[writeClass];
    const roundTripMs = endpoint.roundTripMs ?? 0;
    const [wasUnknown, firstBefore] = [this.#isUnknown, this.#first];
    const queuedAt = performance.now();
    let sentAt = Infinity;
    let stallTimer: NodeJS.Timeout | undefined;
    const missed = () => health.missed(sentAt, roundTripMs);
    const prepare = () => {
      // A retry after an unknown outcome is always sent, because it can only make the outcome clearer.
      if (!wasUnknown && !health.admits(roundTripMs, this.#totalMs, performance.now() - queuedAt, this.#leftMs)) {
        const queuedMs = Math.floor(performance.now() - queuedAt);
        const why =
          `the write was not sent, because it had queued for ${queuedMs} ms and would probably miss its deadline: ` +
          "queue fewer calls, or increase the deadline";
        throw new FailedAttempt("permanent", deadlineExceeded(why));
      }
      this.#setOptions(endpoint, this.#requestId(node));
    };
    const sent = () => {
      this.#waitsFor = "reply";
      this.#isUnknown = true;
      this.#first ??= { endpoint, node };
      sentAt = performance.now();
      health.sent();
      // A timer can fire up to a millisecond early.
      stallTimer = setTimeout(missed, STALLED_AFTER_MS + 2);
    };
    const prefersOther = () => this.#prefersOther(endpoint);
    let reply;
    try {
      reply = await pipe.request(this.#scope, this.body, { prepare, sent, prefersOther });
    } catch (error) {
      missed();
      throw error;
    } finally {
      clearTimeout(stallTimer);
    }
    if (reply.case !== "error") {
      health.completed();
      health.recordTime(performance.now() - sentAt);
      if (reply.case === "batchWrite") this.#recordItemErrors(reply.value, wasUnknown);
      return reply;
    }
    this.#updateSession(reply);
    const error = wire.error(reply.value, false);
    if (WRITE_OUTCOMES.has(error.reason)) health.completed();
    if (error.reason === "DEADLINE_EXCEEDED") missed();
    // The client's clock value may be older than the node's records. A new handshake provides a newer one.
    if (error.reason === "UNKNOWN_OUTCOME" && reply.value.serverHlc === 0n) endpoint.retire(pipe);
    if (error.applied === "maybe") {
      health.recordTime(performance.now() - sentAt);
      throw new FailedAttempt("permanent", error);
    }
    // A quorum stores a failed condition under the request ID, so it is the outcome of every attempt.
    // A transaction also stores that a value was not a usable integer.
    const isBadInteger = ["WRONG_TYPE", "OVERFLOW"].includes(error.reason) && error.failedItems.length > 0;
    const isStored = (error.reason === "CONDITION_FAILED" || isBadInteger) && needsQuorum(this.#level);
    // Only a strong write gets NOT_UNIQUE, even if the request names no level.
    const isOutcome = isStored || error.reason === "NOT_UNIQUE";
    this.#isUnknown = wasUnknown && !isOutcome;
    this.#first = firstBefore;
    if (error.reason === "INVALID" && this.#resetClock(endpoint, reply.value.serverHlc)) {
      throw new FailedAttempt("clockAhead", error);
    }
    throw this.#rejection(endpoint, pipe, error);
  }

  #recordItemErrors({ results }: pb.BatchWriteReply, isRetry: boolean): void {
    if (this.body.case !== "batchWrite" || this.body.value.items.length !== results.length) throw wire.badReply(true);
    this.#itemErrors = results.map((result) => {
      if (!result.error) return undefined;
      const error = wire.error(result.error, false);
      // Only these reasons are the outcome of every attempt. A quorum always decides them.
      const isOutcome = ["CONDITION_FAILED", "NOT_UNIQUE"].includes(error.reason);
      const isUnknown = error.applied === "maybe" || (isRetry && !isOutcome);
      return this.#finalError(error, isUnknown, this.#named && { ...this.#named, session: result.requestSession });
    });
  }

  /** If a rejected request ID came from a fast clock, adopts the node's clock, takes a new ID and returns true. */
  #resetClock(endpoint: Endpoint, serverHlc: bigint): boolean {
    if (this.#isUnknown || this.#hasResetClock || !this.#lane) return false;
    if (!this.#named || !ids.isAhead(this.#named.issued, serverHlc)) return false;
    this.#hasResetClock = true;
    this.router.shared.resetClock(serverHlc);
    if (this.plan.session) this.plan.session.issued = 0n;
    this.#lane.restart();
    this.#takeNumber(this.#lane);
    this.#resend = { endpoint, issued: serverHlc };
    return true;
  }

  /** Returns whether a request that is waiting for a confirmed stream should move to another endpoint. */
  #prefersOther(endpoint: Endpoint): boolean {
    // The other request of a hedged read may have been sent.
    if (this.#writeClass || this.#waitsFor !== "reply") this.#waitsFor = "confirmation";
    // No other node accepts an acknowledgment.
    if (!endpoint.silent || this.body.case === "ack") return false;
    return this.#allowed().some((it) => !this.#tried.has(it) && !it.down && !it.silent);
  }

  /** Returns the endpoint's pipe if its handshake allows this attempt. What was known about the endpoint may be outdated. */
  async #connect(endpoint: Endpoint, scope: Scope): Promise<Pipe> {
    if (this.#waitsFor === "slot" || this.#waitsFor === "confirmation") this.#waitsFor = "connection";
    const pipe = await scope.wait(endpoint.connect()).catch((error: unknown) => {
      throw error instanceof HansaError ? new FailedAttempt("notSent", error) : error;
    });
    const { node, region } = pipe.hello;
    if (!this.router.mayUse(region)) {
      const why = `${endpoint.url} is in region \`${region}\`, but the client is restricted to its home region`;
      throw new FailedAttempt("notSent", unreachable(why));
    }
    const residency = checkResidency(pipe.hello, this.body);
    if (residency) {
      // A region must also satisfy the previous RESIDENCY error of the call.
      const hasRegion = residency.regions.some((it) => this.#residency?.regions.includes(it) ?? true);
      throw new FailedAttempt(hasRegion ? "node" : "permanent", residency);
    }
    if (this.#first && this.#target === "sameNode" && this.#first.node !== node) {
      throw new FailedAttempt("permanent", unreachable(`cannot retry: another node has taken over ${endpoint.url}`));
    }
    if (this.#isRegional && this.router.pinRegion(region) !== region) {
      const why = `${endpoint.url} is outside region \`${this.router.regionalHome}\`, and level regional does not fail over`;
      throw new FailedAttempt("notSent", unreachable(why));
    }
    if (this.#waitsFor === "connection") this.#waitsFor = "slot";
    return pipe;
  }

  /** Classifies an error that applied nothing, and replaces the connection if its credentials failed. */
  #rejection(endpoint: Endpoint, pipe: Pipe, error: HansaError): FailedAttempt {
    // A node finds no body in a request that is newer than the node.
    if (error.field === "body") {
      const why = "this node's version does not support the request: upgrade the node";
      return new FailedAttempt("node", invalid(why, undefined, "NOT_SERVED"));
    }
    // No region may combine these keyspaces.
    if (this.body.case === "transact" && error.reason === "RESIDENCY" && error.regions.length === 0) {
      return new FailedAttempt("permanent", error);
    }
    const hasNewConnection = error.reason === "UNAUTHENTICATED" && endpoint.reauthenticate(pipe);
    const failure = hasNewConnection ? "unauthenticated" : failureOf(error.reason, this.#needsMajority);
    if (failure === "noQuorum") this.#cutOff.add(pipe.hello.region);
    return new FailedAttempt(failure, error);
  }

  /** Returns the request ID for an attempt at this node. */
  #requestId(node: string): pb.RequestId | undefined {
    if (!this.#number) return undefined;
    const { session, seq } = this.#number;
    if (this.#isUnknown && this.#named) {
      return create(pb.RequestIdSchema, {
        session,
        seq,
        issuedHlc: this.#named.issued,
        // The call that is being repeated made at least one attempt.
        attempt: this.plan.repeats ? this.#attempts : this.#attempts - 1,
        firstNode: this.#named.node,
        firstLevel: wire.level(this.#named.level),
      });
    }
    // Attempts that applied nothing do not count. A node that has restarted since would reject their older clock value.
    const issued = this.#resend?.issued ?? max(this.router.shared.newestHlc, this.plan.session?.issued ?? 0n);
    this.#resend = undefined;
    this.#named = { session, seq, issued, level: this.#level, node };
    return create(pb.RequestIdSchema, { session, seq, issuedHlc: issued });
  }

  #setOptions(endpoint: Endpoint, requestId?: pb.RequestId): void {
    const { options, session, traceparent = "" } = this.plan;
    const left = this.#leftMs;
    this.body.value.options = create(pb.RequestOptionsSchema, {
      ...options,
      requestId,
      homeRegion: options?.level ? undefined : this.router.regionalHome,
      sessionToken: session?.token,
      // A malformed trace context must not fail the call.
      traceparent: traceparent?.length <= TRACEPARENT_LENGTH_MAX ? traceparent : "",
      deadlineMs: Math.floor(Math.max(left - (endpoint.roundTripMs ?? 0) - REPLY_MARGIN_MS, left / 2, 1)),
    });
  }

  #updateSession(reply: wire.ReplyBody): void {
    const token = (reply.case === "error" ? reply.value : wire.header(reply))?.sessionToken;
    if (this.plan.session && token?.length) this.plan.session.token = Uint8Array.from(token);
  }

  /** For a call whose last attempt did not reach a node. The answer of another endpoint says more. */
  #mostInformativeError(): HansaError {
    const [endpoint, answer] = [...this.#failures].find(([, it]) => it.kind !== "unreachable") ?? [];
    this.#lastEndpoint = endpoint ?? this.#lastEndpoint;
    return answer ?? unreachable(this.#describeFailures());
  }

  #describeFailures(): string {
    return [...this.#failures.values()].map((it) => it.description).join("; ");
  }

  #interruption(interrupted: Interrupted): HansaError {
    if (interrupted.why !== "deadline") return interrupted.toError(this.#isUnknown ? "maybe" : "no");
    if (this.#isUnknown) {
      const error = deadlineExceeded(
        "the deadline passed before the outcome was known: the write may have been applied",
      );
      return amend(error, { kind: "indeterminate", applied: "maybe" });
    }
    if (this.#noQuorum) return this.#noQuorum;
    switch (this.#waitsFor) {
      case "confirmation":
        return unreachable("the request was not sent, because the node did not answer a ping before the deadline");
      case "reply": {
        const advice = ["transact", "indexes"].includes(this.body.case)
          ? "increase it"
          : "increase it or choose another level";
        return deadlineExceeded(`the deadline passed before a reply arrived: ${advice}`);
      }
      case "session":
        return deadlineExceeded(
          "the deadline passed while waiting for an earlier call in the same session: increase it or use separate sessions",
        );
      case "slot":
        return deadlineExceeded(
          "the deadline passed while the connection had its maximum number of requests in flight: run fewer calls at once",
        );
      case "connection":
        return unreachable(
          `no endpoint could be reached before the deadline: ${this.#describeFailures() || "no reply"}`,
        );
    }
  }

  /** Converts the error of the last attempt into the error of the whole call, or of one item of a batch. */
  #finalError(error: HansaError, isUnknown = this.#isUnknown, named = this.#named): HansaError {
    const context = { endpoint: this.#lastEndpoint?.url, attempts: this.#attempts };
    if (!isUnknown) return amend(error, context);
    const unknown = { ...context, unfinished: named && ids.formatUnfinished(named) };
    if (error.applied === "maybe") return amend(error, unknown);
    const isBroken = error.reason === "CONNECTION_BROKEN";
    return amend(error, {
      ...unknown,
      kind: "indeterminate",
      applied: "maybe",
      reason: isBroken ? error.reason : "UNKNOWN_OUTCOME",
      description: isBroken
        ? `${error.description}; the write may have been applied`
        : `an earlier attempt may have been applied; the last attempt failed: ${error.description} (${error.reason})`,
    });
  }
}

export function deadlineExceeded(description: string): HansaError {
  return new HansaError({ kind: "unavailable", applied: "no", reason: "DEADLINE_EXCEEDED", description });
}

function max(a: bigint, b: bigint): bigint {
  return a > b ? a : b;
}
