// Builds the page's elements, and formats values. Strings always become text nodes, so keys and values are never read as HTML.
//
// The API gives bytes as a string if they are UTF-8, and otherwise as `{ base64 }`.

/** The number of characters after which a table cell abbreviates a value. */
export const PREVIEW = 200;

export const byId = (id) => document.getElementById(id);

/** Creates an HTML element. Children are strings or elements. */
export function element(name, className, ...children) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

/** Creates an SVG element. */
export function shape(name, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}

/** Sets the text and the class of an element. */
export function say(id, words, className = "") {
  const place = byId(id);
  // A screen reader announces every change of a status.
  if (place.textContent !== words) place.textContent = words;
  place.className = className;
}

/** Replaces the children of an element if they have changed. Otherwise the focus and the selection stay. */
export function update(parent, children) {
  const old = parent.childNodes;
  if (old.length !== children.length || children.some((it, at) => !it.isEqualNode(old[at]))) parent.replaceChildren(...children);
}

/** Creates a table row. A cell is a string, an element, or `[content, class]`. */
export function row(cells, cellName = "td") {
  const cell = (it) => (Array.isArray(it) ? element(cellName, it[1], it[0]) : element(cellName, "", it));
  return element("tr", "", ...cells.map(cell));
}

/** Replaces the rows of a table, or shows the text `none` if there are no rows. */
export function fill(id, rows, none) {
  const empty = row([[none, "note"]]);
  empty.firstChild.colSpan = 9;
  update(byId(id), rows.length ? rows : [empty]);
}

/** Replaces the `[value, label]` options of a list, and keeps its selection if possible. */
export function offer(id, options) {
  const list = byId(id);
  const selected = list.value;
  update(list, options.map(([value, label]) => new Option(label, value)));
  if (options.some(([value]) => value === selected)) list.value = selected;
}

/** The level at which a keyspace accepts conditional writes. */
export const quorumLevel = (keyspace) => (keyspace.regional ? "regional" : "strong");

/** Offers the levels of a keyspace. The first option is its default level, which the node chooses. */
export function offerLevels(id, keyspace) {
  const isFirstOffer = byId(id).options[0]?.value !== "";
  const chosen = isFirstOffer ? 0 : byId(id).selectedIndex;
  offer(id, [["", "default"], ...["eventual", "session", quorumLevel(keyspace)].map((it) => [it, it])]);
  byId(id).selectedIndex = chosen;
}

/** Leaves an empty key or prefix out of a request. The node rejects an empty one, which would cover everything. */
export const unlessEmpty = (bytes) => (bytes === "" ? undefined : bytes);

/** A button that looks like a link. */
export const linkButton = (label, onclick) => Object.assign(element("button", "link", label), { onclick });

/** Runs an action instead of submitting a form. */
export function onSubmit(id, action) {
  byId(id).onsubmit = (event) => {
    event.preventDefault();
    action();
  };
}

/** A word of the console that appears in the place of a user's data. */
export const tag = (words) => element("span", "tag", words);

/** Bytes as a string. */
export const text = (bytes) => (typeof bytes === "string" ? bytes : `base64 ${bytes.base64}`);

/** Bytes as an element, abbreviated if they are long. */
export function preview(bytes) {
  if (bytes === "") return tag("empty");
  const whole = bytes.base64 ?? bytes;
  const shown = element("span", "bytes", whole.slice(0, PREVIEW));
  if (bytes.base64 !== undefined) shown.prepend(tag("base64 "));
  if (whole.length > PREVIEW) shown.append(tag(` … ${count(whole.length - PREVIEW, "more character")}`));
  return shown;
}

/** The value of a row or of a get. It is undefined for a set element or a flag. */
export function content(found) {
  if (found.withheld) return tag("withheld, because the value is not a JSON object");
  if (found.siblings) return element("div", "", ...found.siblings.values.map((it) => element("div", "sibling", preview(it))));
  const value = found.total ?? found.value;
  return value === undefined ? undefined : preview(value);
}

/** The fields to which a reply was limited, or undefined if it is complete. */
export const projection = (reply) => reply.header?.receipt?.projection?.fields;

/** The address `#keyspace/key/sort` of the data browser, or a prefix of it. */
export function address(...parts) {
  const encode = (it) => (typeof it === "string" ? encodeURIComponent(it) : `base64:${encodeURIComponent(it.base64)}`);
  return `#${parts.map(encode).join("/")}`;
}

/** The parts of the current address, or an empty list if it is malformed. */
export function addressParts() {
  const decode = (it) => (it.startsWith("base64:") ? { base64: decodeURIComponent(it.slice(7)) } : decodeURIComponent(it));
  try {
    return location.hash.slice(1).split("/").map(decode);
  } catch {
    return [];
  }
}

/** A link to the data browser. */
export const link = (label, ...parts) => Object.assign(element("a", "", label), { href: address(...parts) });

/** A number with its noun, such as "1,200 rows". */
export const count = (number, noun) => `${Number(number).toLocaleString("en")} ${noun}${Number(number) === 1 ? "" : "s"}`;

/** A number of bytes with a unit. */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let [value, unit] = [Number(bytes), 0];
  for (; value >= 1024 && unit < units.length - 1; unit += 1) value /= 1024;
  return `${value.toFixed(unit > 0 && value < 100 ? 1 : 0)} ${units[unit]}`;
}

/** A number of milliseconds with a unit. */
export function time(ms) {
  if (ms === undefined || ms === null || Number.isNaN(Number(ms))) return "–";
  const value = Number(ms);
  if (value < 10) return `${value.toFixed(value < 1 ? 2 : 1)} ms`;
  if (value < 1000) return `${Math.round(value)} ms`;
  if (value < 120_000) return `${(value / 1000).toFixed(1)} s`;
  if (value < 7_200_000) return `${Math.round(value / 60_000)} min`;
  if (value < 172_800_000) return `${Math.round(value / 3_600_000)} h`;
  return `${Math.round(value / 86_400_000)} d`;
}
