// The regions around this one, as far away as their round trips are long.
import { row, shape, time } from "./view.js";

const WIDTH = 560;
/** Two others stand in a line with this one. */
const height = (others) => (others > 2 ? 300 : 90);
const NEAR = 85;
const FAR = 125;

/** Peers of one region as one. */
function regions(peers) {
  const found = new Map();
  for (const peer of peers) {
    const region = found.get(peer.region) ?? { name: peer.region, here: false, trip: undefined, behind: undefined };
    if (peer.reachable) {
      region.here = true;
      if (peer.rtt_us !== undefined) region.trip = Math.min(region.trip ?? Infinity, Number(peer.rtt_us) / 1000);
    }
    if (peer.staleness_ms !== undefined) region.behind = Math.max(region.behind ?? 0, Number(peer.staleness_ms));
    found.set(peer.region, region);
  }
  return [...found.values()];
}

/** Draws the regions and lists the round-trip times between them. */
export function map(status) {
  const others = regions(status.peers.filter((peer) => peer.region !== status.region));
  const farthest = Math.max(1, ...others.map((it) => it.trip ?? 0));
  const [x, y] = [WIDTH / 2, height(others.length) / 2];
  const lines = [];
  const places = [];
  others.forEach((region, at) => {
    const angle = (at / others.length) * 2 * Math.PI;
    const away = region.trip !== undefined ? NEAR + (FAR - NEAR) * (region.trip / farthest) : FAR;
    const [toX, toY] = [x + 1.5 * away * Math.cos(angle), y + 0.85 * away * Math.sin(angle)];
    const kind = region.here ? "" : "cut";
    lines.push(shape("line", { x1: x, y1: y, x2: toX, y2: toY, class: kind }));
    const says = region.here ? time(region.trip) : "cut off";
    places.push(
      shape("circle", { cx: toX, cy: toY, r: 9, class: kind }),
      shape("text", { x: toX, y: toY - 16 }, region.name),
      shape("text", { x: toX, y: toY + 24, class: "soft" }, `${says} · lag ${time(region.behind)}`),
    );
  });
  places.push(shape("circle", { cx: x, cy: y, r: 12 }), shape("text", { x, y: y - 19 }, status.region));
  const words = others.map((it) => `${it.name}: ${it.here ? time(it.trip) : "cut off"}`).join(", ");
  const frame = { viewBox: `0 0 ${WIDTH} ${height(others.length)}`, role: "img", "aria-label": `Round-trip times from ${status.region}: ${words}` };
  document.getElementById("map").replaceChildren(shape("svg", frame, ...lines, ...places));
  matrix(status, others);
}

/** All regions against all, as their nodes measured it. */
function matrix(status, others) {
  const names = [status.region, ...others.map((it) => it.name)];
  const trips = new Map(status.trips.map((it) => [`${it.from} ${it.to}`, Number(it.rtt_us) / 1000]));
  for (const { name, trip } of others) trips.set(`${status.region} ${name}`, trip);
  const between = (from, to) => trips.get(`${from} ${to}`) ?? trips.get(`${to} ${from}`);
  const table = document.getElementById("trips");
  table.hidden = names.length < 3;
  const head = row(["", ...names.map((name) => [name, "n"])], "th");
  const lines = names.map((from) => row([from, ...names.map((to) => [from === to ? "" : time(between(from, to)), "n"])]));
  table.tHead.replaceChildren(head);
  table.tBodies[0].replaceChildren(...lines);
}
