// Moves a change stream away from a node that answers but has fallen behind, for example because it reaches no peer.
//
// A probe requests the next page from another node, without a wait. The stream discards the reply unless it shows progress,
// so a stall of the whole cluster moves nothing.

import { performance } from "./clock.js";
import * as pb from "./generated/hansa/v1/kv_pb.js";
import type { Router } from "./router.js";
import type { Receipt } from "./types.js";

/** An eventual page is behind if its staleness exceeds this time. Nodes use the same time for `waitsFor`. */
const BEHIND_AFTER_MS = 3000;
/** The shortest interval between probes, which bounds their cost while every node is behind. */
const PROBE_EVERY_MS = 5000;
/** The interval at which a stream that has moved probes the nearest endpoint. It is long because a probe can delay a page. */
const RETURN_EVERY_MS = 60_000;

interface Page {
  changes: unknown[];
  more: boolean;
  again: boolean;
  waitsFor: string[];
  receipt: Receipt;
}

/** Selects the node for each call of one stream. */
export class Prober {
  #movedTo: string | undefined;
  /** Set if the next call is a probe. A probe without a node goes to the nearest endpoint. */
  #probe: { node: string | undefined } | undefined;
  #probedAt = performance.now();
  /** The nodes probed in this round. */
  readonly #probed = new Set<string>();

  constructor(
    private readonly router: Router,
    private readonly level: pb.Level,
  ) {}

  get isProbing(): boolean {
    return this.#probe !== undefined;
  }

  /** The node that the next call tries first, in place of the nearest one. */
  get node(): string | undefined {
    return this.#probe ? this.#probe.node : this.#movedTo;
  }

  /** Ends a call, which has no page if it failed. Returns false if the stream must discard the outcome. */
  accepts(page?: Page): boolean {
    const probe = this.#probe;
    if (!probe) return true;
    this.#probe = undefined;
    if (!page || (this.#isBehind(page) && (page.again || !hasData(page)))) return false;
    this.#movedTo = probe.node === undefined ? undefined : page.receipt.servedBy;
    this.#probed.clear();
    return true;
  }

  /** Decides whether the call after this page is a probe. */
  delivered(page: Page): void {
    const now = performance.now();
    if (this.#movedTo !== undefined && now - this.#probedAt >= RETURN_EVERY_MS) {
      this.#probe = { node: undefined };
    } else if (now - this.#probedAt >= PROBE_EVERY_MS && this.#isBehind(page) && !hasData(page)) {
      const node = this.#nextNode(page.receipt.servedBy);
      if (node !== undefined) this.#probe = { node };
    }
    if (this.#probe) this.#probedAt = now;
  }

  /** Returns the other healthy nodes in turn, nearest first. */
  #nextNode(current: string): string | undefined {
    const healthy = this.router.order().filter((it) => !it.down && !it.silent);
    const others = healthy.flatMap(({ node }) => (node && node !== current ? [node] : []));
    if (others.every((it) => this.#probed.has(it))) this.#probed.clear();
    const node = others.find((it) => !this.#probed.has(it));
    if (node !== undefined) this.#probed.add(node);
    return node;
  }

  /** A strong page is never behind, because a node without a quorum rejects the stream. */
  #isBehind(page: Page): boolean {
    if (this.level === pb.Level.STABLE) return page.waitsFor.length > 0;
    return this.level !== pb.Level.STRONG && (page.receipt.stalenessMs ?? Infinity) > BEHIND_AFTER_MS;
  }
}

function hasData(page: Page): boolean {
  return page.more || page.changes.length > 0;
}
