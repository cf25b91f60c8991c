// Shows how a node is, again and again.
import { TOKEN, call, fill, row, samples, text, time } from "./api.js";
import { figures } from "./figures.js";
import { consumers, live } from "./live.js";
import { map } from "./map.js";
import { query } from "./query.js";

/** Milliseconds between two looks at the node. */
const EVERY = 2000;
/** Conflicts are shown that were found so many milliseconds ago at most. */
const LATELY = 300_000;
/** Conflicts that are shown. */
const SHOWN = 10;

function say(id, words, kind = "") {
  const place = document.getElementById(id);
  place.textContent = words;
  place.className = kind;
}

function health(status) {
  say("who", `${status.node} in ${status.region} · cluster ${status.cluster_id} · ${status.version} · up ${time(status.uptime_ms)}`);
  const trouble = status.disk_trouble || status.clock_trouble || status.damage || status.awaiting || status.certs_trouble;
  if (status.removed) say("health", "removed from the cluster", "bad");
  else if (trouble) say("health", trouble, "bad");
  else if (status.drained) say("health", "drained: clients are sent to other nodes", "bad");
  else if (!status.levels.length) say("health", "not serving requests", "bad");
  else say("health", `serving ${status.levels.join(", ")}`, status.levels.includes("strong") ? "good" : "bad");
}

function keyspaces(topology, status, metrics) {
  const held = new Map(status.keyspaces.map((it) => [it.keyspace, it.shards]));
  const lost = new Map(metrics.filter((it) => it.name === "hansa_conflicts_total").map((it) => [it.labels.keyspace, it.value]));
  const rows = topology.keyspaces.map((it) =>
    row([
      it.name,
      it.type,
      it.default_level,
      [`${held.get(it.name) ?? 0} of ${it.shards}`, "n"],
      [String(it.replicas), "n"],
      it.regions.length === topology.regions.length ? "all" : it.regions.join(", "),
      [String(lost.get(it.name) ?? 0), "n"],
    ]),
  );
  fill("keyspaces", rows, "none");
}

function conflicts(found) {
  const rows = found.toReversed().map((it) => {
    const name = [it.keyspace, text(it.key), text(it.sort)].filter((part) => part !== "").join("/");
    return row([`${time(Date.now() - it.found_ms)} ago`, [name, "wide"], it.winner.region, it.loser.region]);
  });
  fill("conflicts", rows, "none");
}

function hot(keys) {
  const name = (it) => {
    const parts = [it.keyspace, it.key, ...(it.sort === "" ? [] : [it.sort])];
    const words = parts.map(text).join("/");
    // Other bytes can not be typed into the form.
    if (!parts.every((part) => typeof part === "string")) return words;
    const link = document.createElement("a");
    link.href = `#${parts.map(encodeURIComponent).join("/")}`;
    link.textContent = words;
    return link;
  };
  fill("hot", keys.map((it) => row([[name(it), "wide"], [it.per_second.toFixed(0), "n"]])), "none");
}

function repair(progress) {
  const damaged = Number(progress.damaged_rows);
  const last = progress.ended_ms === undefined ? "none since this node started" : `${time(progress.ended_ms)} ago`;
  const words = progress.running ? "Repair is comparing all rows with other replicas." : `Last full comparison with other replicas: ${last}.`;
  say("repair", damaged ? `${words} ${damaged} corrupted rows are being fetched from other replicas.` : words, damaged ? "bad" : "");
  const rows = progress.pairs
    .filter((it) => Number(it.shards) > 0)
    .map((it) => row([it.peer, [`${it.shards_compared} of ${it.shards}`, "n"], [it.rows_differing, "n"]]));
  fill("pairs", rows, "no comparisons yet");
}

/** Values that had been lost at the last look, and the newest of them. */
const known = { count: -1, conflicts: [] };

/** The newest conflicts. The node reads its whole conflict log for them, so it is asked only when there are more. */
async function newest(metrics) {
  const counted = metrics.filter((it) => it.name === "hansa_conflicts_total");
  const count = counted.reduce((sum, it) => sum + it.value, 0);
  const since = Date.now() - LATELY;
  if (count !== known.count) {
    let after = "0";
    known.conflicts = [];
    do {
      const page = await call("admin", "conflicts", { since_ms: String(since), after });
      known.conflicts = [...known.conflicts, ...page.conflicts].slice(-SHOWN);
      after = page.next;
    } while (after !== "0");
    known.count = count;
  }
  return known.conflicts.filter((it) => Number(it.found_ms) >= since);
}

async function look(topology) {
  const asked = [call("admin", "status"), samples(), call("admin", "repair"), call("admin", "hot_keys")];
  const [status, metrics, progress, hottest] = await Promise.all(asked);
  health(status);
  map(status);
  figures(metrics);
  keyspaces(topology, status, metrics);
  conflicts(await newest(metrics));
  repair(progress);
  hot(hottest.keys);
  await consumers(metrics);
}

/** Says why there is nothing to show, and asks for a token where one would help. */
function trouble(error) {
  const isRefused = ["UNAUTHENTICATED", "ACCESS_DENIED"].includes(error.refusal?.reason);
  const why = sessionStorage.getItem(TOKEN) ? error.message : "sign in with the token of a user who has the status and metrics permissions";
  say("health", isRefused ? why : `the node is not responding: ${error.message}`, "bad");
  locked(isRefused);
}

function locked(isRefused) {
  document.getElementById("sign-in").hidden = !isRefused;
  document.querySelector("main").hidden = isRefused;
}

/** Another user begins with an empty page. */
function signing() {
  const out = document.getElementById("sign-out");
  out.hidden = !sessionStorage.getItem(TOKEN);
  out.onclick = () => {
    sessionStorage.removeItem(TOKEN);
    location.reload();
  };
  document.getElementById("sign-in").onsubmit = (event) => {
    event.preventDefault();
    sessionStorage.setItem(TOKEN, document.getElementById("token").value.trim());
    location.reload();
  };
}

async function begin() {
  signing();
  let topology;
  for (;;) {
    try {
      if (!topology) {
        topology = await call("admin", "topology");
        query(topology.keyspaces);
        live(topology.keyspaces);
      }
      await look(topology);
      locked(false);
    } catch (error) {
      trouble(error);
    }
    await new Promise((resolve) => setTimeout(resolve, EVERY));
  }
}

begin();
