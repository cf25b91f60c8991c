// Operations on one row: the same read at every level, and writes.
import { kv } from "./api.js";
import { PREVIEW, byId, content, element, offer, preview, row, say, tag, text, time } from "./view.js";

const LEVELS = ["eventual", "session", "strong"];

/** The writes of each keyspace type: a label, the request field that takes the input, and the type of a map's field. */
const OPERATIONS = {
  register: [["Put", "value"]],
  bundle: [["Put", "value"]],
  multi: [["Add a sibling", "value"]],
  counter: [["Increment", "increment"]],
  quota: [["Increment", "increment"]],
  distinct: [["Count", "add"]],
  set: [["Add", "add"], ["Remove", "remove"]],
  map: [
    ["Put a register", "value", "register"],
    ["Increment a counter", "increment", "counter"],
    ["Add to a set", "add", "set"],
    ["Remove from a set", "remove", "set"],
  ],
};
const INPUTS = { value: "Value", increment: "Amount", add: "Element", remove: "Element" };

/** Identifies the latest comparison. An earlier one that is still running shows nothing. */
let latest;

async function timed(name, request, level) {
  const began = performance.now();
  const reply = await kv(name, request, level);
  return [reply, performance.now() - began];
}

export function closeComparison() {
  latest = undefined;
  byId("comparison").hidden = true;
}

/** Reads one row at every level. `where` has the fields of a GetRequest. */
export async function compare(where) {
  const mine = (latest = {});
  const parts = [where.key, where.sort || undefined, ...Object.values(where.field ?? {}), where.element].filter((it) => it !== undefined);
  byId("compared").replaceChildren(where.keyspace, ...parts.flatMap((it) => [" / ", preview(it)]));
  byId("answers").replaceChildren();
  byId("whole-value").hidden = true;
  byId("comparison").hidden = false;
  // One after the other, so that the reads do not delay each other.
  for (const level of LEVELS) {
    try {
      const [reply, took] = await timed("get", where, level);
      if (mine !== latest) return;
      const { staleness_ms: stale, wan_round_trips: trips, regions } = reply.header.receipt;
      const result = reply.found ? (content(reply) ?? tag("present")) : tag("not found");
      byId("answers").append(row([level, [result, "wide"], [time(took), "n"], [time(stale), "n"], [String(trips), "n"], regions.join(", ")]));
      const values = (reply.siblings?.values ?? [reply.value ?? ""]).map(text);
      byId("whole-value").replaceChildren(...values.map((it) => element("div", "sibling", it)));
      byId("whole-value").hidden = values.every((it) => it.length <= PREVIEW);
    } catch (error) {
      if (mine !== latest) return;
      const line = row([level, [error.message, "wide bad"]]);
      line.lastChild.colSpan = 5;
      byId("answers").append(line);
    }
  }
}

/** Shows the form for writes to a key. Calls `written` with the sort key after a write has succeeded. */
export function offerWrites({ name: keyspace, type }, key, written) {
  const operations = OPERATIONS[type] ?? [];
  byId("writing").hidden = !operations.length;
  if (!operations.length) return;
  const chosen = () => operations[byId("operation").selectedIndex];
  const relabel = () => {
    const [, input, fieldType] = chosen();
    say("value-label", INPUTS[input]);
    byId("field-label").hidden = !fieldType;
  };
  offer("operation", operations.map(([label]) => [label, label]));
  relabel();
  // The user may have edited the input for the key without opening that key.
  byId("write-title").replaceChildren("Write to ", preview(key));
  say("told", "");
  byId("operation").onchange = relabel;
  byId("write-form").onsubmit = async (event) => {
    event.preventDefault();
    const [, input, fieldType] = chosen();
    const request = { keyspace, key, sort: byId("write-sort").value, [input]: byId("value").value };
    if (fieldType) request.field = { [fieldType]: byId("field").value };
    // A double click must not increment twice.
    byId("write").disabled = true;
    try {
      const [{ header }, took] = await timed(input === "value" ? "put" : "update", request, byId("level").value);
      say("told", `Written at level ${header.level} in ${time(took)}. Durable in ${header.receipt.durable_regions.join(", ")}.`, "good");
      written(request.sort);
    } catch (error) {
      const outcome = error.refusal?.applied === "no" ? "Nothing was written" : "The write may have been applied";
      say("told", `${outcome}: ${error.message}`, "bad");
    } finally {
      byId("write").disabled = false;
    }
  };
}
