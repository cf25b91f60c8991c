// Throughput and latency of each level, worked out from two looks at /metrics.
import { fill, row, shape, time } from "./view.js";

const LEVELS = ["eventual", "session", "bounded", "sla", "regional", "strong"];
/** Looks at /metrics are kept for so long, seconds. */
const KEPT = 120;
/** Figures are those of so many seconds. */
const WINDOW = 10;

/** Earlier looks, oldest first: `{ at, levels }`. */
const looks = [];

/** Sums by level: requests, refusals, and how many took at most so long. */
function count(samples) {
  const levels = {};
  const of = (name) => (levels[name] ??= { all: 0, refused: 0, within: new Map() });
  for (const { name, labels, value } of samples) {
    if (name === "hansa_operations_total") {
      const level = of(labels.level);
      level.all += value;
      if (labels.outcome !== "ok") level.refused += value;
    } else if (name === "hansa_operation_seconds_bucket") {
      const { within } = of(labels.level);
      const bound = labels.le === "+Inf" ? Infinity : Number(labels.le);
      within.set(bound, (within.get(bound) ?? 0) + value);
    }
  }
  return levels;
}

/** The time that this part of all requests took at most, milliseconds; inside a bucket they are taken to be spread evenly. */
function quantile(part, now, before) {
  const bounds = [...now.within.keys()].sort((a, b) => a - b);
  const until = (bound) => now.within.get(bound) - (before?.within.get(bound) ?? 0);
  const all = bounds.length ? until(bounds.at(-1)) : 0;
  if (all <= 0) return undefined;
  let [low, below] = [0, 0];
  for (const bound of bounds) {
    const here = until(bound);
    if (here >= part * all) {
      if (bound === Infinity) return low * 1000;
      return (low + (bound - low) * ((part * all - below) / (here - below))) * 1000;
    }
    [low, below] = [bound, here];
  }
  return undefined;
}

/** Requests a second between each two looks, as a line. */
function spark(level) {
  const each = looks.slice(1).map((look, at) => {
    const before = looks[at];
    return ((look.levels[level]?.all ?? 0) - (before.levels[level]?.all ?? 0)) / (look.at - before.at);
  });
  const most = Math.max(1, ...each);
  const points = each.map((it, at) => `${(at / Math.max(1, each.length - 1)) * 100},${19 - (it / most) * 18}`);
  const frame = { viewBox: "0 0 100 20", preserveAspectRatio: "none", class: "spark", "aria-hidden": "true" };
  return shape("svg", frame, shape("polyline", { points: points.join(" ") }));
}

/** Shows what every level did lately. */
export function figures(samples) {
  const at = performance.now() / 1000;
  const levels = count(samples);
  const sum = (of) => Object.values(of).reduce((all, level) => all + level.all, 0);
  // A node that was restarted counts from 0 again.
  if (looks.length && sum(levels) < sum(looks.at(-1).levels)) looks.length = 0;
  looks.push({ at, levels });
  while (looks[0].at < at - KEPT) looks.shift();
  const now = looks.at(-1);
  const before = looks.findLast((it) => it.at <= at - WINDOW) ?? looks[0];
  const seconds = Math.max(now.at - before.at, 0.001);
  const rows = LEVELS.filter((name) => now.levels[name]?.all > 0).map((name) => {
    const [level, earlier] = [now.levels[name], before.levels[name]];
    const each = (what) => (level[what] - (earlier?.[what] ?? 0)) / seconds;
    const refused = each("refused");
    return row([
      name,
      [each("all").toFixed(each("all") < 10 ? 1 : 0), "n"],
      [time(quantile(0.5, level, earlier)), "n"],
      [time(quantile(0.99, level, earlier)), "n"],
      [refused > 0 ? `${refused.toFixed(1)}/s` : "none", refused > 0 ? "n bad" : "n"],
      spark(name),
    ]);
  });
  fill("levels", rows, "this node has not received any requests yet");
}
