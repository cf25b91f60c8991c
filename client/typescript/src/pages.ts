import type { Page } from "./types.js";

/** @internal */
export type Fetch<Item> = (token: Uint8Array | undefined) => Promise<Page<Item>>;

/**
 * The result of a scan or another paginated read. Iterating over it yields the items of all pages.
 *
 * Each page is a separate call, which is made only when the iteration needs it. The pages do not form a snapshot.
 */
export class Pages<Item> implements AsyncIterable<Item> {
  readonly #fetch: Fetch<Item>;
  /** Fetches pages whose only item is a number of items. */
  readonly #fetchCount: Fetch<number>;
  readonly #firstToken: Uint8Array | undefined;

  /** @internal */
  constructor(firstToken: Uint8Array | undefined, fetch: Fetch<Item>, fetchCount: Fetch<number>) {
    this.#firstToken = firstToken;
    this.#fetch = fetch;
    this.#fetchCount = fetchCount;
  }

  /** Yields whole pages, with their receipts and the tokens that resume after them. */
  async *pages(): AsyncGenerator<Page<Item>, void, undefined> {
    let token = this.#firstToken;
    do {
      const page = await this.#fetch(token);
      token = page.nextPageToken;
      yield page;
    } while (token);
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Item, void, undefined> {
    for await (const page of this.pages()) yield* page.items;
  }

  /** Reads all pages into memory. */
  async toArray(): Promise<Item[]> {
    const items = [];
    for await (const page of this.pages()) items.push(...page.items);
    return items;
  }

  /** Counts all items of the query, whatever its `pageToken` is. The deadline applies to each request. */
  async count(): Promise<number> {
    let total = 0;
    for await (const part of new Pages(undefined, this.#fetchCount, this.#fetchCount)) total += part;
    return total;
  }
}
