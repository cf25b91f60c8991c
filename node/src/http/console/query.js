// Operations on one row: the same read at every level, writes, and the editor.
import { kv } from "./api.js";
import { PREVIEW, byId, content, element, offer, preview, projection, quorumLevel, row, say, tag, text, time } from "./view.js";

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

/** The name of a row. `where` has the fields of a GetRequest. */
function rowName(where) {
  const parts = [where.key, where.sort || undefined, ...Object.values(where.field ?? {}), where.element].filter((it) => it !== undefined);
  return [where.keyspace, ...parts.flatMap((it) => [" / ", preview(it)])];
}

function describeFailure(error) {
  return `${error.refusal?.applied === "no" ? "Nothing was written" : "The write may have been applied"}: ${error.message}`;
}

const confirmEmpty = () => confirm("The value is empty. Store an empty value in place of the current one?\n\nTo remove the row, use Delete instead.");

/** Whether a put to a register would delete fields that the user cannot read. */
function hasHiddenFields({ keyspace, key, sort }, level) {
  return kv("get", { keyspace, key, sort }, level).then((reply) => reply.found && Boolean(projection(reply)), (error) => error.refusal?.reason === "NOT_JSON_OBJECT");
}

/** Reads one row at every level. `where` has the fields of a GetRequest. */
export async function compare(keyspace, where) {
  const mine = (latest = {});
  byId("compared").replaceChildren(...rowName(where));
  byId("answers").replaceChildren();
  byId("whole-value").hidden = true;
  byId("comparison").hidden = false;
  // One after the other, so that the reads do not delay each other.
  for (const level of ["eventual", "session", quorumLevel(keyspace)]) {
    try {
      const [reply, took] = await timed("get", where, level);
      if (mine !== latest) return;
      const { staleness_ms: stale, wan_round_trips: trips, regions } = reply.header.receipt;
      const result = reply.found ? (content(reply) ?? tag("present")) : tag("not found");
      if (reply.found && !where.field && projection(reply)) result.append(tag(` only ${projection(reply).join(", ")}`));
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
    // A new sibling replaces nothing.
    if (request.value === "" && type !== "multi" && !confirmEmpty()) return;
    // A double click must not increment twice.
    byId("write").disabled = true;
    try {
      if (type === "register" && (await hasHiddenFields(request, byId("level").value))) {
        return say("told", "Nothing was written: you can read only some fields of this row, and a put would delete the others.", "bad");
      }
      const [{ header }, took] = await timed(input === "value" ? "put" : "update", request, byId("level").value);
      say("told", `Written at level ${header.level} in ${time(took)}. Durable in ${header.receipt.durable_regions.join(", ")}.`, "good");
      written(request.sort);
    } catch (error) {
      say("told", describeFailure(error), "bad");
    } finally {
      byId("write").disabled = false;
    }
  };
}

/** The types of rows that hold a value, which a compare-and-set can replace or delete. */
const EDITABLE = ["register", "bundle", "multi"];
/** The call that deletes a row of another type. A quota or a distinct count cannot be deleted. */
const DELETIONS = {
  counter: (where) => ["delete", where],
  set: ({ element: remove, ...where }) => ["update", { ...where, remove }],
  flag: (where) => ["update", { ...where, turn: false }],
};
/** The shortest time to live that a node accepts, in milliseconds. */
const TTL_MIN = 1000;

const typeOf = (keyspace, where) => Object.keys(where.field ?? {})[0] ?? keyspace.type;

/** The labels of the changes that `change` can make to a row. */
export function changesOf(keyspace, where) {
  const type = typeOf(keyspace, where);
  return EDITABLE.includes(type) ? ["Edit", "Delete"] : type in DELETIONS ? ["Delete"] : [];
}

/** Returns a value as the editor's text. A text area would alter binary data and carriage returns, so they need base64. */
function toDraft(bytes) {
  if (typeof bytes !== "string") return { draft: bytes.base64, isBase64: true };
  if (!/[\r\0]/.test(bytes)) return { draft: bytes, isBase64: false };
  return { draft: btoa(Array.from(new TextEncoder().encode(bytes), (it) => String.fromCharCode(it)).join("")), isBase64: true };
}

/** Reads a row from a quorum. `msLeft` returns its remaining time to live, which does not depend on the browser's clock. */
async function readForChange(keyspace, where) {
  const reply = await kv("get", where, quorumLevel(keyspace));
  const expiresAt = Date.now() + Number(reply.expires_at_ms) - Number(BigInt(reply.header.server_hlc) >> 16n);
  const msLeft = reply.expires_at_ms === "0" ? undefined : () => Math.max(TTL_MIN, expiresAt - Date.now());
  const hidesFields = !where.field && Boolean(projection(reply));
  return { found: reply.found, etag: reply.etag, hidesFields, values: reply.siblings?.values ?? [reply.value ?? ""], msLeft };
}

/** Identifies the open editor. The calls of one that has been closed do not change the dialog. */
let editing;

/**
 * Opens the dialog that edits or deletes a row, and calls `changed` after a write. A value is read again in full, and is then
 * written only if its etag has not changed.
 */
export async function change(label, keyspace, where, changed) {
  const mine = (editing = {});
  const type = typeOf(keyspace, where);
  const isEdit = label === "Edit";
  let stored, isBase64;

  /** Reads the row, and returns whether it can be changed. */
  const load = async (showsValues) => {
    try {
      stored = await readForChange(keyspace, where);
      if (mine !== editing) return false;
      if (!stored.found) throw new Error("The row no longer exists.");
      if (isEdit && stored.hidesFields) throw new Error("You can read only some fields of this row. It cannot be edited here, because saving would delete the hidden fields.");
    } catch (error) {
      if (mine === editing) say("editor-told", error.message, "bad");
      return false;
    }
    const shown = showsValues || stored.values.length > 1 ? stored.values : [];
    byId("stored").replaceChildren(...shown.map((it) => element("pre", "", it === "" ? tag("empty") : text(it))));
    byId("keep-label").hidden = !(isEdit && stored.msLeft);
    if (stored.msLeft) say("keep-text", `Keep the expiration time, which is in ${time(stored.msLeft())}`);
    const notes = [
      stored.hidesFields && "This also deletes the fields that you cannot read.",
      stored.values.length > 1 && `This ${isEdit ? "replaces" : "deletes"} all ${stored.values.length} siblings.`,
      isEdit && keyspace.ttl_ms !== "0" && `A new value expires after ${time(keyspace.ttl_ms)}${byId("keep-label").hidden ? "" : ", unless you keep its expiration time"}.`,
    ];
    say("editor-note", notes.filter(Boolean).join(" "), "note");
    return true;
  };

  /** Returns the call that makes the change, or nothing if the user withdraws it. */
  const write = () => {
    if (!stored) return DELETIONS[type](where);
    const request = { ...where, expect_etag: stored.etag };
    if (!isEdit) return ["compare_and_set", request, quorumLevel(keyspace)];
    const draft = isBase64 ? byId("draft").value.replace(/\s/g, "") : byId("draft").value;
    if (draft === "" && !confirmEmpty()) return undefined;
    if (!byId("keep-label").hidden && byId("keep").checked) request.ttl_ms = stored.msLeft();
    return ["compare_and_set", { ...request, value: isBase64 ? { base64: draft } : draft }, quorumLevel(keyspace)];
  };

  byId("editor-form").onsubmit = async (event) => {
    event.preventDefault();
    const call = write();
    if (!call) return;
    byId("commit").disabled = true;
    try {
      await kv(...call);
      say("told", isEdit ? "Saved." : "Deleted.", "good");
      if (mine === editing) byId("editor").close();
      changed();
    } catch (error) {
      if (mine !== editing) return say("told", describeFailure(error), "bad");
      if (error.refusal?.reason !== "CONDITION_FAILED") say("editor-told", describeFailure(error), "bad");
      else if (!(await load(true))) return;
      else say("editor-told", `Nothing was written, because the row has changed. Check its current value above, and ${isEdit ? "save" : "delete"} again to overwrite it.`, "bad");
      byId("commit").disabled = false;
    }
  };

  byId("editor-title").replaceChildren(`${label} `, ...rowName(where));
  byId("stored").replaceChildren();
  byId("draft-label").hidden = byId("keep-label").hidden = byId("commit").disabled = byId("keep").checked = true;
  say("commit", isEdit ? "Save" : "Delete");
  say("editor-note", type === "counter" ? "Deleting a counter resets it to 0." : "", "note");
  say("editor-told", "");
  byId("editor").showModal();
  if (EDITABLE.includes(type) && !(await load(!isEdit))) return;
  byId("commit").disabled = false;
  if (!isEdit) return;
  ({ draft: byId("draft").value, isBase64 } = toDraft(stored.values[0]));
  say("draft-encoding", isBase64 ? "Value in base64" : "Value");
  byId("draft-label").hidden = false;
  byId("draft").focus();
}

byId("cancel").onclick = () => byId("editor").close();
byId("editor").onclose = () => {
  // The event is queued, so another editor may already be open.
  if (!byId("editor").open) editing = undefined;
};
