// The cluster's verdict and the table of nodes. Both come from `Cluster.Check`, so the page has no health rules of its own.
import { byId, count, element, fill, row, say, size, time, update } from "./view.js";

const TONES = { ok: "good", warning: "warn", critical: "bad" };
const STAGES = ["learning", "joint", "moved"];
/** The label and the tone of each state. */
const STATES = {
  voting: ["voting", "good"],
  asking: ["starting", "warn"],
  lost: ["recovering lost data", "bad"],
  joining: ["joining", "warn"],
  leaving: ["leaving", "warn"],
};

/** Shows the verdict, and dims the figures while it is unknown. */
export function verdict({ severity, can_lose, findings }) {
  byId("verdict").className = TONES[severity] ?? "";
  say("severity", severity.toUpperCase());
  say("can-lose", can_lose);
  update(byId("findings"), findings.map((it) => element("li", it.severity === "critical" ? "bad" : "", it.message)));
  document.body.classList.toggle("outdated", severity === "unknown");
}

const note = (words) => element("span", "note", words);

function state(report, peer) {
  if (peer?.evicted) return ["evicted", "bad"];
  if (report.error === "NOT_SERVED") return ["older version", ""];
  if (report.error) return [report.error === "UNREACHABLE" ? "unreachable" : "not responding", "bad"];
  const { status } = report;
  if (status.disk_trouble) return ["disk problem", "bad"];
  if (report.state !== "voting") return STATES[report.state] ?? [report.state, "bad"];
  if (!status.strong_available) return ["no majority", "bad"];
  if (status.clock_trouble || peer?.clock_disputed) return ["clock differs", "bad"];
  if (status.drained) return ["drained", "warn"];
  return status.witness ? ["witness", "good"] : STATES.voting;
}

/** A bar that is filled to this fraction, between two lines of text. */
export function gauge(fraction, tone, label, detail) {
  const bar = element("div", "");
  bar.style.width = `${(100 * Math.min(1, fraction)).toFixed(1)}%`;
  return element("div", `gauge ${tone}`, label, element("div", "track", bar), note(detail));
}

const pressure = (fraction) => (fraction > 0.9 ? "bad" : fraction > 0.8 ? "warn" : "");

function disk(usage) {
  const stored = `${size(usage.store_bytes)} stored`;
  if (usage.disk_bytes === undefined) return stored;
  const used = 1 - usage.disk_free_bytes / usage.disk_bytes;
  return gauge(used, pressure(used), stored, `${size(usage.disk_free_bytes)} of ${size(usage.disk_bytes)} free`);
}

function memory(usage) {
  if (usage.memory_bytes === undefined) return "–";
  const resident = `${size(usage.memory_bytes)} in use`;
  if (usage.memory_limit_bytes === undefined) return resident;
  const used = usage.memory_bytes / usage.memory_limit_bytes;
  return gauge(used, pressure(used), resident, `of ${size(usage.memory_limit_bytes)}`);
}

/** A node's shards, with its progress if it is fetching data. */
function shards({ status, moving }) {
  const left = Math.max(Number(moving?.shards_left ?? 0), Number(status.shards_refilling));
  if (!moving && !left) return status.shards;
  const all = Math.max(1, left, Number(status.shards));
  const detail = moving ? `${moving.stage} · ${size(moving.bytes_copied)} copied` : "fetching lost data";
  return gauge(1 - left / all, left ? "" : "good", left ? `${count(left, "shard")} left` : "nothing to fetch", detail);
}

function rebalancing(topology) {
  const { moving, absent } = topology;
  const parts = [];
  if (moving) parts.push(`Rebalancing is in stage ${STAGES.indexOf(moving.stage) + 1} of ${STAGES.length} (${moving.stage}).`);
  if (moving?.awaited.length) parts.push(`Waiting for ${moving.awaited.join(", ")}.`);
  if (absent.length) parts.push(`Rebalancing continued without ${absent.join(", ")}, which will catch up later.`);
  const joining = topology.joining.flatMap((region) => region.nodes.map((it) => it.name));
  if (joining.length) parts.push(`Waiting to join: ${joining.join(", ")}.`);
  say("rebalancing", parts.join(" "));
  byId("rebalancing").hidden = !parts.length;
}

/** Lists all nodes. `own` is the status of the node that serves this page. */
export function nodes(check, own, topology) {
  const peers = new Map(own.peers.map((it) => [it.node, it]));
  const rows = check.reports.map((report) => {
    const { status, usage } = report;
    const peer = peers.get(report.node);
    const [label, tone] = state(report, peer);
    const about = status ? [note(`${status.version} · up ${time(status.uptime_ms)}`)] : [];
    const zone = status?.zone ? [note(`zone ${status.zone}`)] : [];
    return row([
      element("div", "", report.node, ...about),
      element("div", "", report.region, ...zone),
      element("span", `pill ${tone}`, label),
      ...(status ? [disk(usage), memory(usage), shards(report)] : ["–", "–", "–"]),
      [report.node === own.node ? note("this node") : time(peer?.reachable ? peer.rtt_us / 1000 : undefined), "n"],
      [time(peer?.staleness_ms), "n"],
    ]);
  });
  fill("nodes", rows, "none");
  rebalancing(topology);
}
