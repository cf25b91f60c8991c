// The indexes of one keyspace: their progress, and creating, verifying and dropping them. All use `Kv.Indexes`.
import { call } from "./api.js";
import { gauge } from "./nodes.js";
import { closeSearch, fieldName, listDuplicates, openSearch } from "./search.js";
import { byId, count, element, fill, linkButton, offer, offerLevels, onSubmit, preview, row, say, unlessEmpty } from "./view.js";

const TYPES = ["string", "number", "bytes", "base64"];
/** The largest number of `match` fields, and of `order` fields. */
const FIELDS_MAX = 4;

let keyspaces = [];
/** The name of the keyspace that the page shows. */
let keyspace;
/** The numbers of the last listing that was requested, and of the last one that was shown. */
let [requested, shown] = [0, 0];
/** Identifies the verification that is shown. Any other one stops. */
let verifying;

const indexes = (request) => call("kv", "indexes", request);
const sum = (nodes, field) => nodes.reduce((all, it) => all + Number(it[field]), 0);

function definition(spec) {
  const line = (label, ...parts) => element("div", "", element("span", "note", `${label} `), ...parts);
  const fields = (role) => spec[role].map((it) => line(role, ...fieldName(it)));
  const limits = [
    spec.unique && line("unique"),
    spec.require_json && line("requires JSON"),
    spec.require_types && line("requires types"),
    spec.key_prefix !== "" && line("key prefix", preview(spec.key_prefix)),
    spec.map_field !== undefined && line("map field", preview(spec.map_field)),
  ];
  return element("div", "", ...fields("match"), ...fields("order"), ...limits.filter(Boolean));
}

const hasDuplicates = (index) => Number(index.duplicates) > 0;

/** The state of a unique index that has not passed its check, or undefined. */
function checkState(index) {
  const state = (tone, label, detail) => element("div", "", element("span", `pill ${tone}`, label), element("div", "note", detail));
  if (hasDuplicates(index)) return state("bad", count(index.duplicates, "duplicate"), "Change or delete them, and check again.");
  if (!index.checking) return undefined;
  return state("warn", "checking", index.waiting_for.length ? `waiting for ${index.waiting_for.join(", ")}` : `${count(index.checked_rows, "row")} checked`);
}

function progress(index) {
  const { ready, nodes } = index;
  const [complete, all] = [sum(nodes, "complete_shards"), sum(nodes, "shards")];
  const detail = `${complete} of ${count(all, "shard")} · ${count(sum(nodes, "backfilled_rows"), "row")} read`;
  const state = ready ? element("span", "pill good", "ready") : (checkState(index) ?? gauge(complete / Math.max(1, all), "", "building", detail));
  const unfinished = nodes.filter((it) => it.error || it.complete_shards < it.shards);
  const line = (it) => element("div", it.error ? "note bad" : "note", `${it.node}: ${it.error || `${it.complete_shards} of ${count(it.shards, "shard")}`}`);
  return element("div", "", state, ...unfinished.map(line));
}

function indexRow(index) {
  const actions = [linkButton("Query", () => openSearch(index)), linkButton("Verify", () => verify(index)), linkButton("Drop", () => drop(index))];
  if (hasDuplicates(index)) actions.unshift(linkButton("Duplicates", () => listDuplicates(index)), linkButton("Check again", () => checkAgain(index)));
  return row([index.name, [definition(index.spec), "wide"], progress(index), [element("span", "", ...actions), "n"]]);
}

function closeResults() {
  closeSearch();
  verifying = undefined;
  byId("verification").hidden = true;
}

/** Lists the indexes of the selected keyspace, unless the page is hidden. */
export async function listIndexes() {
  if (byId("indexes").hidden) return;
  const selected = keyspaces.find((it) => it.name === byId("indexed").value);
  if (selected?.name !== keyspace) {
    [keyspace, shown] = [selected?.name, requested];
    // Without this, `fill` would keep equal rows of another keyspace, whose buttons act on that keyspace.
    byId("index-list").replaceChildren();
    say("index-told", "");
    closeResults();
  }
  byId("new-index").hidden = !selected;
  byId("map-field-label").hidden = byId("map-field").disabled = selected?.type !== "map";
  if (!selected) return fill("index-list", [], "Only register and map keyspaces can have indexes, and the cluster has none.");
  offerLevels("search-level", selected);
  const number = (requested += 1);
  const reply = await indexes({ keyspace }).catch((error) => ({ indexes: [], error }));
  if (number <= shown) return;
  shown = number;
  fill("index-list", reply.indexes.map(indexRow), reply.error?.message ?? "No indexes.");
}

/** Updates the list of keyspaces that can have indexes. */
export function offerIndexed(all) {
  keyspaces = all.filter((it) => ["register", "map"].includes(it.type));
  offer("indexed", keyspaces.map((it) => [it.name, `${it.name} (${it.type})`]));
}

/** Creates or drops an index, and reports the outcome in the element `status`. Resolves to whether the call succeeded. */
async function changeIndex(request, status, ifChanged, ifUnchanged) {
  say(status, "Waiting for a majority of the regions …");
  try {
    say(status, (await indexes(request)).changed ? ifChanged : ifUnchanged, "good");
    return true;
  } catch (error) {
    say(status, `${error.refusal?.applied === "no" ? "Nothing was changed" : "The change may have been applied"}: ${error.message}`, "bad");
    return false;
  } finally {
    listIndexes();
  }
}

async function drop({ keyspace, name }) {
  if (!confirm(`Drop the index ${name} of ${keyspace}?\n\nIts queries will fail. The rows are not deleted.`)) return;
  if (await changeIndex({ keyspace, name, drop: true }, "index-told", `Dropped ${name}.`, `The index ${name} no longer exists.`)) closeResults();
}

/** Creating a unique index again repeats its check. */
const checkAgain = ({ keyspace, name, spec }) =>
  changeIndex({ keyspace, name, create: { ...spec, key_prefix: unlessEmpty(spec.key_prefix) } }, "index-told", `Started another check of ${name}.`, `Another check of ${name} has already been started.`);

const COUNTS = ["rows", "missing", "entries", "stale"];
/** The causes for which an index omits rows: the verification's count, the option that rejects such rows, and a description. */
const OMISSIONS = [
  { field: "invalid_json", option: "require_json", cause: "invalid JSON" },
  { field: "wrong_type", option: "require_types", cause: "a field that has a wrong type or is too long" },
];

async function verify({ keyspace, name }) {
  const mine = (verifying = {});
  const totals = new Map();
  const line = (it) => row([it.node, it.region, ...COUNTS.map((field) => [it[field].toLocaleString("en"), "n"]), [it.error, "bad"]]);
  say("verification-title", `Verification of ${name}`);
  say("verification-note", "Comparing the entries with the rows …");
  byId("verified").replaceChildren();
  byId("verification").hidden = false;
  let index;
  try {
    let token = "";
    do {
      const { verification: page, next_page_token: next } = await indexes({ keyspace, name, verify: true, page_token: token });
      if (mine !== verifying) return;
      token = next;
      if (!page) continue;
      const total = totals.get(page.node);
      const counts = [...COUNTS, "duplicates", ...OMISSIONS.map((it) => it.field)].map((field) => [field, (total?.[field] ?? 0) + Number(page[field])]);
      totals.set(page.node, { ...page, ...Object.fromEntries(counts), error: page.error || (total?.error ?? "") });
      fill("verified", [...totals.values()].map(line), "");
    } while (token !== "");
    [index] = (await indexes({ keyspace, name })).indexes;
    if (mine !== verifying) return;
  } catch (error) {
    if (mine === verifying) say("verification-note", `The verification is incomplete: ${error.message}`, "bad");
    return;
  }
  const nodes = [...totals.values()];
  const omissions = OMISSIONS.filter((it) => sum(nodes, it.field));
  const omitted = omissions.map((it) => `${count(sum(nodes, it.field), "row")} with ${it.cause}`).join(" and ");
  if (sum(nodes, "missing")) say("verification-note", "Some rows lack their entry. Queries on those nodes omit them.", "bad");
  else if (!index) say("verification-note", "The index no longer exists.", "bad");
  else if (sum(nodes, "duplicates")) say("verification-note", `The rows have ${count(sum(nodes, "duplicates"), "duplicate")}, so this unique index is not ready.`, "bad");
  else if (hasDuplicates(index)) say("verification-note", `The last check of this unique index found ${count(index.duplicates, "duplicate")}.`, "bad");
  else if (index.checking) say("verification-note", "The verification is incomplete, because the index is still checking its rows for duplicates.", "warn");
  else if (nodes.some((it) => it.error)) say("verification-note", "The verification is incomplete, because some nodes were not checked.", "warn");
  else if (omitted) say("verification-note", `The index omits ${omitted}. The command hansa index verify shows keys.`, omissions.some((it) => index.spec[it.option]) ? "bad" : "warn");
  else if (sum(nodes, "stale")) say("verification-note", "Every row has its entry. Some entries belong to no row, and queries skip them.", "warn");
  else say("verification-note", "The entries match the rows on every node.", "good");
}

/** Adds the inputs of a `match` or `order` field to the form. */
function addField(role) {
  const fields = byId(`${role}-fields`);
  const source = Object.assign(element("input", ""), { autocomplete: "off", spellcheck: false, placeholder: "none", ariaLabel: `Source of ${role} field ${fields.children.length + 1}` });
  const type = Object.assign(element("select", "", ...TYPES.map((it) => new Option(it))), { ariaLabel: `Type of ${role} field ${fields.children.length + 1}` });
  fields.append(element("div", "index-field", source, type));
  byId(`add-${role}`).hidden = fields.children.length === FIELDS_MAX;
}

const typedFields = (role) => [...byId(`${role}-fields`).children].map(({ children: [source, type] }) => ({ source: source.value, type: type.value })).filter((it) => it.source !== "");

async function create() {
  const name = byId("index-name").value;
  const spec = {
    match: typedFields("match"),
    order: typedFields("order"),
    key_prefix: unlessEmpty(byId("index-key-prefix").value),
    map_field: byId("map-field").disabled ? undefined : byId("map-field").value,
    unique: byId("index-unique").checked,
    order_unencrypted: byId("order-unencrypted").checked,
  };
  byId("create-index").disabled = true;
  await changeIndex({ keyspace, name, create: spec }, "create-told", `Created ${name} in ${keyspace}. The list shows its progress.`, `The index ${name} already exists with this definition.`);
  byId("create-index").disabled = false;
}

for (const role of ["match", "order"]) {
  addField(role);
  byId(`add-${role}`).onclick = () => addField(role);
}
onSubmit("index-form", create);
byId("indexed").onchange = listIndexes;
