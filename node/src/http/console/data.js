// The data browser: the partition keys of a keyspace, and a range of one key's rows. Both lists come from `Kv.Scan`.
import { kv } from "./api.js";
import { describeRows, load, newList, offerMore, typedRange } from "./pages.js";
import { change, changesOf, closeComparison, compare, offerWrites } from "./query.js";
import { tableAddress } from "./tables.js";
import { address, byId, content, count, element, fill, link, linkButton, offer, offerLevels, onSubmit, preview, row, say, tag, text, time, unlessEmpty } from "./view.js";

/** The pause in typing after which the key list is filtered, in milliseconds. */
const TYPING_PAUSE = 250;

/** For the types that have several rows under one sort key: the name of those rows. */
const MEMBERS = { set: "elements", map: "fields" };
/** The heading of the value column, where it is not "Value". */
const HEADINGS = { counter: "Total", quota: "Remaining", distinct: "Estimated count", multi: "Siblings", set: "Element" };

/** The keyspace with the definitions of the DynamoDB tables. */
export const CATALOG = "dynamodb-catalog";

let keyspaces = [];
/** The names of the keyspaces that may hold DynamoDB tables. */
let tableKeyspaces = [];
/** The selected keyspace, as the topology describes it. */
let keyspace;
/** The open partition key. */
let key;
/** The scans behind the two lists. The replies of a scan that has been replaced are ignored. */
let keyScan, rowScan;

const newScan = (request) => newList("scan", { keyspace: keyspace.name, ...request }, byId("read-level").value);

/** The name of the DynamoDB table whose rows have this partition key, if there is one. */
function tableOf(bytes) {
  if (!tableKeyspaces.includes(keyspace.name)) return undefined;
  return /^([\w.-]{3,255})\/[0-9a-f]{16}[/.]/.exec(typeof bytes === "string" ? bytes : atob(bytes.base64))?.[1];
}

/** Whether the DynamoDB API manages the rows of a key. A native write would bypass its validation and the table's stream. */
const isManaged = (bytes) => keyspace.name === CATALOG || tableOf(bytes) !== undefined;

function explainManaged() {
  const table = tableOf(key);
  const open = table && Object.assign(element("a", "", `Open the table ${table}`), { href: tableAddress(table) });
  byId("managed").replaceChildren("The DynamoDB API manages these rows, so they cannot be changed here. ", ...(open ? [open, " to change its items."] : []));
  byId("managed").hidden = !isManaged(key);
  if (isManaged(key)) byId("writing").hidden = true;
}

function markOpenKey() {
  const open = key === undefined ? "" : address(keyspace.name, key);
  for (const it of byId("keys").querySelectorAll("a")) it.ariaCurrent = it.getAttribute("href") === open ? "true" : null;
}

function keyItem(found) {
  const item = link(preview(found), keyspace.name, found);
  item.onclick = (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    navigate(found);
  };
  return element("li", "", item);
}

async function loadKeys(scan) {
  keyScan = scan;
  const error = await load(scan, "more-keys");
  if (scan !== keyScan) return;
  // The node sorts keys only within a shard.
  const keys = scan.rows.map((it) => it.key).sort((a, b) => (text(a) < text(b) ? -1 : 1));
  byId("keys").replaceChildren(...keys.map(keyItem));
  markOpenKey();
  offerMore(scan, "more-keys");
  const summary = scan.isComplete ? count(keys.length, "key") : `${count(keys.length, "key")} so far, from some of the shards`;
  say("keys-note", error?.message ?? summary, error ? "note bad" : "note");
}

function listKeys() {
  byId("keys").replaceChildren();
  byId("more-keys").hidden = true;
  say("keys-note", "Loading …", "note");
  loadKeys(newScan({ key_prefix: unlessEmpty(byId("prefix").value), range: { select: "partition_keys" } }));
}

function showChange() {
  if (key === undefined) return;
  closeComparison();
  listRows();
  listKeys();
}

/** The columns for these rows, as `[heading, cell of a row, class]`. */
function columns(rows) {
  const listed = keyspace;
  const { name, type } = listed;
  const field = (it) => Object.entries(it.field)[0];
  const value = (it) => (it.element === undefined ? (content(it) ?? tag("on")) : preview(it.element));
  const expiry = (it) => (it.expires_at_ms === "0" ? "never" : `in ${time(Math.max(0, it.expires_at_ms - Date.now()))}`);
  const actions = (it) => {
    const where = { keyspace: name, key: it.key, sort: it.sort, element: it.element, field: it.field };
    const inspect = linkButton("Inspect", async () => {
      await compare(listed, where);
      byId("comparison").scrollIntoView({ block: "nearest" });
    });
    const changes = (isManaged(it.key) ? [] : changesOf(listed, where)).map((label) => linkButton(label, () => change(label, listed, where, showChange)));
    return element("span", "", inspect, ...changes);
  };
  return [
    rows.some((it) => it.sort !== "") && ["Sort key", (it) => preview(it.sort), "wide"],
    type === "map" && ["Field", (it) => preview(field(it)[1]), "wide"],
    type === "map" && ["Type", (it) => element("span", "pill", field(it)[0]), ""],
    [HEADINGS[type] ?? "Value", value, "wide"],
    rows.some((it) => it.expires_at_ms !== "0") && ["Expires", expiry, "n"],
    ["", actions, "n"],
  ].filter(Boolean);
}

async function loadRows(scan) {
  rowScan = scan;
  const error = await load(scan, "more-rows");
  if (scan !== rowScan) return;
  const shown = columns(scan.rows);
  byId("columns").replaceChildren(row(shown.map(([heading, , className]) => [heading, className]), "th"));
  // Without this, `fill` would keep equal rows of another key, whose buttons inspect that key.
  byId("rows").replaceChildren();
  fill("rows", scan.rows.map((it) => row(shown.map(([, cell, className]) => [cell(it), className]))), error ? "" : "No rows.");
  offerMore(scan, "more-rows");
  Object.assign(byId("count"), { hidden: byId("more-rows").hidden, disabled: false });
  say("rows-note", error?.message ?? describeRows(scan), error ? "note bad" : "note");
}

/** Counts all rows in the range of the current scan. */
async function countRows() {
  const scan = rowScan;
  const request = { ...scan.request, range: { ...scan.request.range, select: "count" } };
  let [total, token] = [0, ""];
  byId("count").disabled = true;
  try {
    do {
      const reply = await kv("scan", { ...request, page_token: token }, scan.level);
      if (scan !== rowScan) return;
      [total, token] = [total + Number(reply.count), reply.next_page_token];
      say("rows-note", `${count(total, "row")} ${token === "" ? "in this range" : "counted so far …"}`, "note");
    } while (token !== "");
  } catch (error) {
    if (scan !== rowScan) return;
    say("rows-note", error.message, "note bad");
  }
  byId("count").disabled = false;
}

/** An input cannot hold binary data or line breaks. It stands for these bytes until the user edits it. */
const exactBytes = new Map();

function setBytes(id, bytes) {
  byId(id).value = text(bytes);
  exactBytes.set(id, { typed: byId(id).value, bytes });
}

const getBytes = (id) => (exactBytes.get(id)?.typed === byId(id).value ? exactBytes.get(id).bytes : byId(id).value);

/** Whether the bounds apply to the elements or fields under one sort key. Otherwise they apply to sort keys. */
const isOnMembers = () => byId("range-on").value === "members";

function relabelSort() {
  say("sort-label", isOnMembers() ? "Sort key" : "Sort key starts with");
  byId("sort").placeholder = isOnMembers() ? "none" : "any";
}

function listRows() {
  say("rows-note", "Loading …", "note");
  return loadRows(newScan({ key, sort_prefix: unlessEmpty(getBytes("sort")), whole_sort: isOnMembers(), range: typedRange("") }));
}

/**
 * Shows the rows of a partition key, or no rows if `opened` is undefined. A sort key narrows them. If the key comes from a link to
 * one row, that row is also read at every level.
 */
async function openKey(opened, sort, isLinked) {
  [key, rowScan] = [opened, undefined];
  const members = MEMBERS[keyspace.type];
  setBytes("key", key ?? "");
  markOpenKey();
  closeComparison();
  byId("partition").hidden = byId("writing").hidden = key === undefined;
  if (key === undefined) return;
  byId("columns").replaceChildren();
  byId("rows").replaceChildren();
  byId("range").reset();
  byId("write-sort").value = typeof sort === "string" ? sort : "";
  offer("range-on", [["sort", "sort keys"], ...(members ? [["members", members]] : [])]);
  byId("range-on").value = members && sort !== undefined ? "members" : "sort";
  byId("range-on-label").hidden = !members;
  setBytes("sort", sort ?? "");
  relabelSort();
  offerWrites(keyspace, key, (writtenSort) => {
    if (key === undefined) return;
    closeComparison();
    if (isOnMembers()) setBytes("sort", writtenSort);
    listRows();
    if (!keyScan.rows.some((it) => address(it.key) === address(key))) listKeys();
  });
  explainManaged();
  const listed = listRows();
  const scan = rowScan;
  await listed;
  if (scan !== rowScan) return;
  const hasSortKeys = scan.rows.some((it) => it.sort !== "");
  if (members && !hasSortKeys) {
    // Most sets and maps have no sort key, so a range of sort keys would be useless.
    byId("range-on").value = "members";
    relabelSort();
  } else if (!members && isLinked && (sort !== undefined || !hasSortKeys)) {
    compare(keyspace, { keyspace: keyspace.name, key, sort: sort ?? "" });
  }
}

function navigate(opened) {
  const target = address(keyspace.name, opened);
  if (location.hash !== target) history.pushState(null, "", target);
  openKey(opened);
}

/** Shows the keyspace, key and sort key of an address. Without a keyspace, the browser stays as it is. */
export function browse(name, opened, sort) {
  if (name === undefined && keyspace) return;
  const next = name === undefined ? keyspaces[0] : keyspaces.find((it) => it.name === name);
  byId("keyspace").value = next?.name ?? "";
  byId("open").inert = byId("prefix").disabled = !next;
  if (!next) {
    keyspace = key = keyScan = rowScan = undefined;
    closeComparison();
    byId("keys").replaceChildren();
    for (const id of ["partition", "writing", "more-keys"]) byId(id).hidden = true;
    say("keys-note", name === undefined ? "The cluster has no keyspaces." : `There is no keyspace ${text(name)} to browse.`, "note bad");
    return;
  }
  const isNew = next.name !== keyspace?.name || next.type !== keyspace.type;
  keyspace = next;
  for (const id of ["read-level", "level"]) offerLevels(id, next);
  if (isNew) {
    byId("prefix").value = "";
    listKeys();
  }
  openKey(opened || undefined, sort, true);
}

/** Updates the list of keyspaces. Clients cannot read those that hold encryption keys. `withTables` is the node's report. */
export function offerKeyspaces(all, withTables) {
  // A node that does not serve the DynamoDB API does not know where the tables are.
  const candidates = all.some((it) => it.name === CATALOG) ? all.filter((it) => it.mixing === "strong_only") : [];
  tableKeyspaces = withTables.length ? withTables : candidates.map((it) => it.name);
  keyspaces = all.filter((it) => it.type !== "keys");
  offer("keyspace", keyspaces.map((it) => [it.name, `${it.name} (${it.type})`]));
  byId("keyspace").value = keyspace?.name ?? "";
}

let typing;
function filterKeys(pause) {
  clearTimeout(typing);
  typing = setTimeout(() => keyspace && listKeys(), pause);
}

onSubmit("find", () => filterKeys(0));
onSubmit("open", () => navigate(getBytes("key")));
onSubmit("range", listRows);
byId("prefix").oninput = () => filterKeys(TYPING_PAUSE);
byId("keyspace").onchange = () => {
  history.pushState(null, "", address(byId("keyspace").value));
  browse(byId("keyspace").value);
};
byId("read-level").onchange = () => {
  listKeys();
  if (key !== undefined) listRows();
};
byId("range-on").onchange = () => {
  relabelSort();
  listRows();
};
for (const id of ["order", "lower-kind", "upper-kind"]) byId(id).onchange = listRows;
byId("more-keys").onclick = () => loadKeys(keyScan);
byId("more-rows").onclick = () => loadRows(rowScan);
byId("count").onclick = countRows;
