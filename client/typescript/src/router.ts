// The client's internal state: its endpoints and their order, its request IDs and its lifetime.

import type { ConnectOptions } from "./config.js";
import { Dialer, parseEndpoints } from "./dial.js";
import { invalid } from "./errors.js";
import { Endpoint, Shared } from "./endpoint.js";
import { warnOnce } from "./options.js";
import { ignore, Interrupted, Scope } from "./scope.js";
import { duration } from "./wire.js";
import type { WriteClass } from "./write-health.js";

export const DEADLINE_MAX_MS = 60_000;
/** A longer timer would fire immediately. */
export const TIMER_MAX_MS = 2 ** 30;
/** The time that a read waits, besides its round trips, before it is also sent to a second endpoint. */
export const HEDGE_AFTER_MS = 200;
/** Each hedged read costs this many answered reads, so that hedging cannot double the load when all nodes are slow. */
const READS_PER_HEDGE = 10;
const HEDGE_CREDIT_MAX = 10 * READS_PER_HEDGE;
/** An endpoint that has not been measured is assumed to be in a far region. */
const ROUND_TRIP_UNKNOWN_MS = 200;
/** Round-trip times that differ by at most this much count as equal. It exceeds the usual noise of a handshake. */
const EQUALLY_NEAR_MS = 10;
/** The longest time that closing waits for the changes of cancelled pulls to be released. */
const CLOSE_WAIT_MS = 1000;

export class Router {
  readonly shared: Shared;
  readonly deadlineMs: number;
  /** In the order in which they were added. None is ever removed. */
  readonly endpoints: Endpoint[];
  /** The parent of the application's calls. It ends when the client starts to close. */
  readonly calls = new Scope();
  readonly #home: string | undefined;
  readonly #staysHome: boolean;
  readonly #cleanups = new Set<Promise<unknown>>();
  #regionalHome: string | undefined;
  #hedgeCredit = HEDGE_CREDIT_MAX;

  constructor(options: ConnectOptions) {
    const { deadlineMs = 5000, connectTimeoutMs = 2000, keepaliveTimeoutMs = 2000 } = options;
    this.deadlineMs = duration(deadlineMs, "deadlineMs", 1, DEADLINE_MAX_MS);
    const dialer = new Dialer(options, duration(keepaliveTimeoutMs, "keepaliveTimeoutMs", 1, TIMER_MAX_MS));
    this.shared = new Shared(dialer, duration(connectTimeoutMs, "connectTimeoutMs", 1, TIMER_MAX_MS));
    this.endpoints = parseEndpoints(options.endpoints).map(
      ({ url, region }) => new Endpoint(this.shared, dialer.address(url), region, false),
    );
    const home = (this.#home = options.region);
    this.#regionalHome = home;
    this.#staysHome = options.stayInRegion ?? false;
    if (home === undefined && this.#staysHome) {
      throw invalid("cannot stay in the home region because none is set: set `region`", "region");
    }
    if (home !== undefined && !this.endpoints.some((it) => (it.region ?? home) === home)) {
      throw invalid(`no endpoint is in the home region \`${home}\`: add one or choose another region`, "region");
    }
  }

  /** Whether calls may go to a region. An unknown region may turn out to be the home region. */
  mayUse(region: string | undefined): boolean {
    return !this.#staysHome || region === undefined || region === this.#home;
  }

  /**
   * Returns the endpoints that a call may use, best first. An unhealthy endpoint comes last but is not excluded, because a
   * wrong guess about its health must not fail a call.
   */
  order(write?: WriteClass): Endpoint[] {
    const isUnhealthy = (it: Endpoint) => it.down || it.silent || (write !== undefined && it.writes[write].isStalled);
    const roundTrip = (it: Endpoint) => it.roundTripMs ?? ROUND_TRIP_UNKNOWN_MS;
    const byClass = (a: Endpoint, b: Endpoint) =>
      Number(isUnhealthy(a)) - Number(isUnhealthy(b)) ||
      Number(a.role === "standby") - Number(b.role === "standby") ||
      Number(this.#isHome(b)) - Number(this.#isHome(a));
    const usable = this.endpoints.filter((it) => it.role !== "gone" && this.mayUse(it.region));
    const sorted = [...usable].sort((a, b) => byClass(a, b) || roundTrip(a) - roundTrip(b));
    const [best] = sorted;
    if (!best) return sorted;
    // Otherwise noise would send each new client to another region, where it misses the previous client's writes.
    const isNear = (it: Endpoint) => byClass(it, best) === 0 && roundTrip(it) <= roundTrip(best) + EQUALLY_NEAR_MS;
    const region = usable.find(isNear)?.region;
    const isChosen = (it: Endpoint) => isNear(it) && it.region === region;
    return sorted.sort((a, b) => Number(isChosen(b)) - Number(isChosen(a)));
  }

  /** Warns if no endpoint is known to be in the home region. This is not an error, because its nodes may only be down. */
  checkHomeRegion(): void {
    const regions = new Set(this.endpoints.flatMap((it) => it.region ?? []));
    if (this.#home === undefined || regions.size === 0 || regions.has(this.#home)) return;
    const text =
      `no endpoint in the home region \`${this.#home}\` has answered; the other endpoints are in ` +
      `${[...regions].sort().join(", ")}. Check the spelling of the region, and that its nodes are running`;
    warnOnce("HANSA_UNKNOWN_REGION", text);
  }

  /** Connects to all endpoints. Waits for one in the home region, but not much longer than for the first of all. */
  async connectAll(scope: Scope): Promise<void> {
    const wait = new Scope(scope);
    const first = this.#connectUntil(() => true).then(() => wait.sleep(HEDGE_AFTER_MS));
    try {
      await wait.wait(Promise.race([first, this.#connectUntil((it) => this.#isHome(it))]));
    } finally {
      wait.end();
    }
  }

  /** Waits until an endpoint is known to lead to this node, or all connection attempts have ended. */
  async findNode(node: string, scope: Scope): Promise<void> {
    if (!this.order().some((it) => it.node === node)) await scope.wait(this.#connectUntil((it) => it.node === node));
  }

  /** The region of all requests at level regional. Without a home region, the first such request sets it. */
  get regionalHome(): string | undefined {
    return this.#regionalHome;
  }

  /** Sets `regionalHome` unless it is already set. Returns the region that applies. */
  pinRegion(region: string): string {
    return (this.#regionalHome ??= region);
  }

  /** If regional requests do not have a region yet, selects the region of this node. */
  async pinRegionOf(node: string, scope: Scope): Promise<void> {
    if (this.#regionalHome !== undefined) return;
    await this.findNode(node, scope);
    this.#regionalHome ??= this.endpoints.find((it) => it.node === node)?.region;
  }

  readAnswered(): void {
    this.#hedgeCredit = Math.min(this.#hedgeCredit + 1, HEDGE_CREDIT_MAX);
  }

  /** Takes the right to hedge one read, if the budget allows it. */
  takeHedge(): boolean {
    if (this.#hedgeCredit < READS_PER_HEDGE) return false;
    this.#hedgeCredit -= READS_PER_HEDGE;
    return true;
  }

  /** Registers background work that `close` waits for. */
  finishBeforeClose(work: Promise<unknown>): void {
    const settled: Promise<unknown> = work.catch(ignore).then(() => this.#cleanups.delete(settled));
    this.#cleanups.add(settled);
  }

  async close(): Promise<void> {
    const closed = new Interrupted("closed");
    this.calls.end(closed);
    await this.shared.lifetime.waitAtMost(CLOSE_WAIT_MS, Promise.all(this.#cleanups)).catch(ignore);
    this.shared.lifetime.end(closed);
  }

  #isHome(endpoint: Endpoint): boolean {
    return this.#home !== undefined && endpoint.region === this.#home;
  }

  /** Resolves when a wanted endpoint has connected, or when all attempts have ended. */
  #connectUntil(isWanted: (endpoint: Endpoint) => boolean): Promise<void> {
    return new Promise((resolve) => {
      const attempts = this.order().map((it) => it.connect().then(() => isWanted(it) && resolve()));
      void Promise.allSettled(attempts).then(() => resolve());
    });
  }
}
