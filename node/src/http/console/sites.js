// Edge sites: the sites of a hub, and the link of a site. Each section stays hidden on a node to which it does not apply.
import { call } from "./api.js";
import { byId, count, element, fill, preview, row, say, size, tag, time } from "./view.js";

/** Milliseconds between two calls, except at a site. A hub reads a record of every site for each call. */
const EVERY = 15_000;
/** The number of sites that the table shows. A hub can have more than a thousand. */
const SHOWN = 50;
/** The states of a hub's sites, in the order of the table. */
const STATES = ["offline", "reset", "new", "online"];
const TONES = { online: "good", connecting: "warn", offline: "warn", reset: "warn", rejected: "bad", diverged: "bad" };

let known = [];
/** The time of the next call, on the clock of `performance.now()`. */
let due = 0;

const pill = (state, tone = TONES[state] ?? "") => element("span", `pill ${tone}`, state);
const ago = (at) => (Number(at) ? `${time(Math.max(1000, Date.now() - at))} ago` : "never");

function siteRow(site) {
  const figures = Number(site.last_contact_ms) ? [size(site.unsent_bytes), time(site.lag_ms)] : ["–", "–"];
  const cells = [ago(site.last_contact_ms), ago(site.last_page_ms), ...figures];
  return row([[preview(site.name), "wide"], pill(site.state), ...cells.map((it) => [it, "n"])]);
}

function showSites() {
  byId("sites-section").hidden = !known.length;
  const wanted = byId("site-filter").value.trim().toLowerCase();
  const matching = known.filter((it) => it.name.toLowerCase().includes(wanted) || it.state === wanted);
  // The sort is stable, so the sites of one state stay ordered by name.
  matching.sort((a, b) => STATES.indexOf(a.state) - STATES.indexOf(b.state));
  fill("sites", matching.slice(0, SHOWN).map(siteRow), "no site matches");
  const totals = STATES.map((state) => [known.filter((it) => it.state === state).length, state]).filter(([number]) => number);
  const summary = totals.map(([number, state]) => `${number.toLocaleString("en")} ${state}`).join(", ");
  const more = matching.length > SHOWN ? ` Showing the first ${SHOWN} of ${matching.length.toLocaleString("en")}.` : "";
  say("sites-summary", `${count(known.length, "site")}: ${summary}.${more}`);
}

function prefixes(list) {
  return list.length ? element("div", "", ...list.map((it) => element("div", "", it === "" ? tag("all keys") : preview(it)))) : "–";
}

function linkRow(link) {
  const state = link.error ? element("span", "bad", link.error) : pill(link.loading ? "loading" : "ready", link.loading ? "warn" : "");
  return row([
    link.keyspace,
    [state, "wide"],
    prefixes(link.downloads),
    prefixes(link.uploads),
    [link.uploads.length ? size(link.unsent_bytes) : "–", "n"],
    [link.downloads.length ? time(link.lag_ms) : "–", "n"],
  ]);
}

function showHub(hub) {
  byId("hub-section").hidden = !hub;
  if (!hub) return;
  say("hub-state", hub.state, `pill ${TONES[hub.state] ?? ""}`);
  const contact = hub.last_contact_age_ms === undefined ? "none since this site started" : `${time(hub.last_contact_age_ms)} ago`;
  const backlog = `${size(hub.unsent_bytes)} of at most ${size(hub.backlog_limit_bytes)}`;
  say("hub-summary", `${hub.name ? `Site ${hub.name}` : "This site"} uses ${hub.url}. Last contact: ${contact}. Unsent writes: ${backlog}.`);
  fill("hub-links", hub.keyspaces.map(linkRow), "no linked keyspaces");
}

/** Updates both sections if a call is due. After a failure, they keep their last figures. */
export async function sites() {
  if (performance.now() < due) return;
  due = performance.now() + EVERY;
  byId("site-filter").oninput = showSites;
  try {
    const reply = await call("admin", "sites");
    known = reply.sites;
    if (reply.hub && !known.length) due = 0;
    showSites();
    showHub(reply.hub);
  } catch (error) {
    for (const id of ["sites-summary", "hub-summary"]) say(id, `These figures are out of date: ${error.message}`, "bad");
  }
}
