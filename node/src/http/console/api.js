// Asks the node that serves this page, and puts what it says on it.

/** A node that does not answer for so long is told to be away, milliseconds. */
const PATIENCE = 10_000;

/** The token lasts as long as the tab, and is no cookie: no other page can have a browser send it. */
export const TOKEN = "hansa-token";

function shown() {
  const token = sessionStorage.getItem(TOKEN);
  return token ? { authorization: `Bearer ${token}` } : {};
}

/** A call of hansa.v1. Throws an error whose `refusal` is what the node answered. */
export async function call(service, name, request = {}) {
  const response = await fetch(`v1/${service}/${name}`, {
    method: "POST",
    headers: { "content-type": "application/json", ...shown() },
    body: JSON.stringify(request),
    signal: AbortSignal.timeout(PATIENCE),
  });
  const reply = await response.json();
  if (!response.ok) {
    throw Object.assign(new Error(reply.message), { refusal: reply });
  }
  return reply;
}

/** What /metrics says: a list of `{ name, labels, value }`. */
export async function samples() {
  const response = await fetch("metrics", { headers: shown(), signal: AbortSignal.timeout(PATIENCE) });
  const text = await response.text();
  if (!response.ok) {
    throw Object.assign(new Error(text), { refusal: { reason: text.split(":")[0] } });
  }
  return [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name, labels, value]) => ({
    name,
    labels: Object.fromEntries([...(labels ?? "").matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map((it) => it.slice(1, 3))),
    value: Number(value),
  }));
}

/** Bytes as people read them. */
export const text = (bytes) => (typeof bytes === "string" ? bytes : `base64 ${bytes.base64}`);

/** Milliseconds, short. */
export function time(ms) {
  if (ms === undefined || ms === null || Number.isNaN(Number(ms))) return "–";
  const value = Number(ms);
  if (value < 10) return `${value.toFixed(value < 1 ? 2 : 1)} ms`;
  if (value < 1000) return `${Math.round(value)} ms`;
  if (value < 120_000) return `${(value / 1000).toFixed(1)} s`;
  if (value < 7_200_000) return `${Math.round(value / 60_000)} min`;
  return `${Math.round(value / 3_600_000)} h`;
}

/** One row of a table. Cells are texts, elements, or `[text, class]`. */
export function row(cells) {
  const line = document.createElement("tr");
  for (const cell of cells) {
    const [content, kind] = Array.isArray(cell) ? cell : [cell, ""];
    const place = document.createElement("td");
    place.className = kind;
    place.append(content);
    line.append(place);
  }
  return line;
}

/** Replaces the rows of a table, or says that there are none. */
export function fill(id, rows, none) {
  const body = document.getElementById(id);
  const empty = () => {
    const line = row([[none, "note"]]);
    line.firstChild.colSpan = 9;
    return [line];
  };
  body.replaceChildren(...(rows.length ? rows : empty()));
}

/** An SVG element. */
export function shape(name, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}
