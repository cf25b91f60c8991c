// The form that queries one index with `Kv.QueryIndex`, and its results.
import { describeRows, load, newList, offerMore, typedRange } from "./pages.js";
import { byId, content, element, fill, link, offer, onSubmit, preview, row, say, unlessEmpty } from "./view.js";

/** The open index, as `Kv.Indexes` describes it. */
let index;
/** The query whose rows are shown. The replies of a query that has been replaced are ignored. */
let query;

/** The source and the type of an index's field. */
export const fieldName = ({ source, type }) => [preview(source), ` (${type})`];

function valueInput(field) {
  const input = Object.assign(element("input", ""), { autocomplete: "off", spellcheck: false, required: field.type === "number" });
  return element("label", "", element("span", "", ...fieldName(field), " ="), input);
}

/** The values of the inputs in an element, or `undefined` if it has no inputs. */
function typedValues(id) {
  const values = [...byId(id).querySelectorAll("input")].map((it) => it.value);
  return values.length ? values : undefined;
}

/** The bounds apply to one `order` field. Each earlier field needs a value. */
function selectRangeField() {
  const at = byId("search-range-on").selectedIndex;
  byId("search-fixed").replaceChildren(...index.spec.order.slice(0, at).map(valueInput));
  byId("search-prefix-label").hidden = index.spec.order[at]?.type === "number";
  for (const id of ["search-prefix", "search-lower", "search-upper"]) byId(id).value = "";
}

function showConditions() {
  byId("search-conditions").hidden = byId("search-conditions").disabled = byId("search-all").checked;
}

export function closeSearch() {
  index = query = undefined;
  byId("search").hidden = true;
}

export function openSearch(opened) {
  [index, query] = [opened, undefined];
  const { match, order } = index.spec;
  say("search-title", `Query ${index.name}`);
  byId("search-form").reset();
  byId("search-match").replaceChildren(...match.map(valueInput));
  byId("search-all-label").hidden = !match.length;
  byId("search-duplicates-label").hidden = !index.spec.unique;
  byId("search-range").hidden = !order.length;
  offer("search-range-on", order.map((it, at) => [String(at), `${it.source} (${it.type})`]));
  byId("search-range-on").selectedIndex = 0;
  selectRangeField();
  showConditions();
  say("found-note", "", "note");
  byId("found-table").hidden = byId("more-found").hidden = true;
  byId("search").hidden = false;
  byId("search").scrollIntoView({ block: "nearest" });
}

async function loadRows(list) {
  query = list;
  const error = await load(list, "more-found");
  if (list !== query) return;
  const line = (it) => row([[link(preview(it.key), list.request.keyspace, it.key, it.sort), "wide"], [it.sort && preview(it.sort), "wide"], [content(it) ?? "", "wide"]]);
  fill("found", list.rows.map(line), list.isComplete ? "No rows." : "");
  byId("found-table").hidden = false;
  offerMore(list, "more-found");
  say("found-note", error?.message ?? describeRows(list), error ? "note bad" : "note");
}

function search() {
  const request = { keyspace: index.keyspace, index: index.name, duplicates: byId("search-duplicates").checked };
  // Numbers stay text, so that no digit is lost.
  const conditions = { match: typedValues("search-match"), order: typedValues("search-fixed"), prefix: unlessEmpty(byId("search-prefix").value), range: typedRange("search-") };
  say("found-note", "Loading …", "note");
  loadRows(newList("query_index", byId("search-all").checked ? request : { ...request, ...conditions }, byId("search-level").value));
}

/** Opens the form, and lists the duplicates of a unique index. */
export function listDuplicates(opened) {
  openSearch(opened);
  byId("search-all").checked = byId("search-duplicates").checked = true;
  byId("search-level").value = "strong";
  showConditions();
  search();
}

onSubmit("search-form", search);
byId("search-all").onchange = showConditions;
byId("search-range-on").onchange = selectRangeField;
byId("more-found").onclick = () => loadRows(query);
