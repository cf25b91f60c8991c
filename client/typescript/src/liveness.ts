// Decides whether a stream is alive, from the messages and the bytes that arrive on its connection.
//
// On a slow link, a ping waits behind a large value, so received bytes count as well. Time during which this process did not
// run does not count against the node. The node may have closed the connection in that time, so a request first confirms it.

import { clearInterval, performance, setInterval, wallClock } from "./clock.js";
import { TICK_MS } from "./scope.js";

/** A quiet node is pinged after this time, and is silent if the ping has no reply for the same time. */
export const SILENT_AFTER_MS = 1000;
/** A node keeps a connection for longer than this after it has last heard from the client. */
const CONFIRMED_FOR_MS = 3000;
/** A longer time between two ticks means that the process was paused. */
const PAUSED_AFTER_MS = 1000;
/** More than the HTTP/2 control frames of one tick. A proxy or a node with a hung stream also sends those. */
const CONTROL_BYTES_MAX = 200;

/** A time on both clocks, because the monotonic clock stops while the machine is suspended. */
export class Instant {
  readonly monotonic = performance.now();
  readonly #wall = wallClock.now();

  get ageMs(): number {
    return Math.max(performance.now() - this.monotonic, wallClock.now() - this.#wall);
  }
}

export interface Monitored {
  bytesRead(): number;
  ping(): void;
  /** Part of a message has arrived. */
  receiving(): void;
  silent(): void;
  dead(): void;
}

export class Liveness {
  readonly #timer = setInterval(() => this.#tick(), TICK_MS);
  #tickedAt = new Instant();
  /** The end of the process's last pause. */
  #resumedAt = -Infinity;
  #bytesRead: number;
  #heardAt = performance.now();
  /** The time without a message or a part of one. */
  #quietMs = 0;
  /** The time without any byte. */
  #emptyMs = 0;
  /** The value of `#quietMs` from which the node owes a reply to a ping. */
  #pingedAtQuietMs: number | undefined;
  #isPingOpen = false;
  /** The time at which the client sent the newest request or ping that has been answered. */
  #confirmedAt: Instant;
  /** The time at which the reply to that request arrived. */
  #answeredAt = new Instant();
  #roundTripMs: number;
  #change: { happened: Promise<void>; announce(): void } | undefined;

  constructor(
    private readonly stream: Monitored,
    private readonly deadAfterMs: number,
    handshakeBegan: Instant,
  ) {
    this.#bytesRead = stream.bytesRead();
    this.#confirmedAt = handshakeBegan;
    // The handshake may have spanned a pause. A node answers within this time, or it is silent.
    this.#roundTripMs = Math.min(performance.now() - handshakeBegan.monotonic, SILENT_AFTER_MS);
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#announce();
  }

  heard(): void {
    this.#heardAt = performance.now();
    this.#quietMs = 0;
    this.#pingedAtQuietMs = undefined;
  }

  answered(sentAt: Instant, isPing: boolean): void {
    if (isPing) this.#isPingOpen = false;
    this.#roundTripMs = Math.min(this.#roundTripMs, performance.now() - sentAt.monotonic);
    if (sentAt.monotonic >= this.#confirmedAt.monotonic)
      [this.#confirmedAt, this.#answeredAt] = [sentAt, new Instant()];
    this.#announce();
  }

  /** Whether the node cannot have closed the connection because of this client's silence. */
  get isConfirmed(): boolean {
    if (this.#confirmedAt.ageMs <= CONFIRMED_FOR_MS + this.#roundTripMs) return true;
    // On a saturated link every reply is late, and a request would wait forever. A late reply that has just arrived also
    // confirms the stream, if the process has been running since it sent the request.
    const hasRun = this.#resumedAt < this.#confirmedAt.monotonic && this.#tickedAt.ageMs < PAUSED_AFTER_MS;
    return hasRun && this.#answeredAt.ageMs < TICK_MS;
  }

  /** Sends a ping unless one is in flight. Resolves at the next reply or tick, or when the stream ends. */
  probe(): Promise<void> {
    this.#ping();
    if (!this.#change) {
      let announce = () => {};
      this.#change = { happened: new Promise((resolve) => (announce = resolve)), announce };
    }
    return this.#change.happened;
  }

  #ping(): void {
    this.#pingedAtQuietMs ??= this.#quietMs;
    if (this.#isPingOpen) return;
    this.#isPingOpen = true;
    this.stream.ping();
  }

  #announce(): void {
    this.#change?.announce();
    this.#change = undefined;
  }

  #tick(): void {
    const [before, now] = [this.#tickedAt, (this.#tickedAt = new Instant())];
    if (before.ageMs >= PAUSED_AFTER_MS) this.#resumedAt = now.monotonic;
    // However late a tick is, it counts as one tick.
    this.#quietMs += this.#heardAt > before.monotonic ? Math.min(now.monotonic - this.#heardAt, TICK_MS) : TICK_MS;
    const received = this.stream.bytesRead() - this.#bytesRead;
    this.#bytesRead += received;
    this.#emptyMs = received > 0 ? 0 : this.#emptyMs + TICK_MS;
    if (received > CONTROL_BYTES_MAX) {
      this.heard();
      this.stream.receiving();
    }
    if (this.#quietMs >= SILENT_AFTER_MS) this.#ping();
    if (this.#quietMs >= (this.#pingedAtQuietMs ?? Infinity) + SILENT_AFTER_MS) this.stream.silent();
    if (this.#emptyMs >= this.deadAfterMs) this.stream.dead();
    this.#announce();
  }
}
