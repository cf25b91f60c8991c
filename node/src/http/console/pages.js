// Lists that load page by page: scans and index queries.
import { kv } from "./api.js";
import { byId, count, projection } from "./view.js";

/** The number of keys or rows that one click loads. */
const PAGE = 100;
/** Pages can be empty. One click makes at most this many calls, so that a rare prefix does not scan a whole keyspace. */
const CALLS_MAX = 20;

/** Starts a list. `name` is the call of hansa.v1.Kv that returns its pages. */
export const newList = (name, request, level) => ({ name, request, level, rows: [], token: "" });

/** Adds up to one page of rows to a list. */
async function advance(list) {
  const wanted = list.rows.length + PAGE;
  for (let calls = 0; calls < CALLS_MAX && !list.isComplete && list.rows.length < wanted; calls += 1) {
    const reply = await kv(list.name, { ...list.request, page_size: wanted - list.rows.length, page_token: list.token }, list.level);
    list.rows.push(...reply.rows);
    if (projection(reply)) list.fields = [...new Set([...(list.fields ?? []), ...projection(reply)])];
    list.token = reply.next_page_token;
    list.isComplete = list.token === "";
  }
}

/** Disables the list's button and advances the list. Resolves to the error, if any. */
export function load(list, button) {
  byId(button).disabled = true;
  return advance(list).catch((error) => error);
}

/** Shows the button that continues a list, unless the list is complete. */
export function offerMore(list, button) {
  Object.assign(byId(button), { hidden: Boolean(list.isComplete) || (list.token === "" && !list.rows.length), disabled: false });
}

/** Describes the rows that a list has loaded. */
export function describeRows(list) {
  const limited = list.fields ? `, limited to the fields ${list.fields.join(", ")}` : "";
  return `${count(list.rows.length, "row")}${list.isComplete ? "" : " so far"}${limited}`;
}

/** Reads the inputs `lower`, `upper` and `order` of a form, whose IDs start with `prefix`. */
export function typedRange(prefix) {
  const range = { descending: byId(`${prefix}order`).value === "descending" };
  for (const bound of [`${prefix}lower`, `${prefix}upper`]) {
    if (byId(bound).value !== "") range[byId(`${bound}-kind`).value] = byId(bound).value;
  }
  return range;
}
