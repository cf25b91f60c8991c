// Named consumers, and the changes of one keyspace as they happen. Not by `EventSource`, which can show no token.
import { call } from "./api.js";
import { byId, fill, link, offer, preview, row, say, text, time } from "./view.js";

/** Changes that are shown. */
const SHOWN = 20;
/** Milliseconds that a call waits for a change, and between two tries. */
const [WAIT, PAUSE] = [5000, 1000];

/** Counts the clicks: a loop ends when it is not the newest any more. */
let newest = 0;

function holds(change) {
  if (change.siblings) return change.siblings.values.map(text).join(" | ");
  if (change.bundle) return change.bundle.registers.map((it) => `${text(it.sort)} = ${text(it.value)}`).join(", ");
  return change.total ?? text(change.value ?? change.element ?? "");
}

function line(keyspace, change) {
  const when = new Date(Number(BigInt(change.hlc) >> 16n)).toLocaleTimeString();
  const name = [change.key, change.sort, ...Object.values(change.field ?? {})].map(text).filter(Boolean).join(" / ");
  const kind = change.current ? change.kind : `${change.kind}, replaced`;
  const value = holds(change);
  return row([when, change.region, kind, [link(preview(name), keyspace, change.key, change.sort), "wide"], [value && preview(value), "wide"]]);
}

async function follow(keyspace, number) {
  let [cursor, lines] = [undefined, []];
  while (number === newest) {
    try {
      const reply = await call("kv", "changes", { keyspace, cursor, without_parts: true, wait_ms: cursor ? WAIT : 0 });
      if (number !== newest) return;
      cursor = reply.cursor;
      lines = [...reply.changes.slice(-SHOWN).reverse().map((it) => line(keyspace, it)), ...lines].slice(0, SHOWN);
      fill("changes", lines, "no changes yet");
      say("following", `Following ${keyspace}.`, "good");
    } catch (error) {
      if (number !== newest) return;
      say("following", error.message, "bad");
      // Only the newest are shown anyway.
      if (error.refusal?.reason?.startsWith("CURSOR_")) cursor = undefined;
      await new Promise((resolve) => setTimeout(resolve, PAUSE));
    }
  }
}

/** Updates the list of keyspaces whose changes the user can follow. */
export function live(keyspaces) {
  const readable = keyspaces.filter((it) => it.type !== "keys");
  offer("followed", [["", "none"], ...readable.map(({ name }) => [name, name])]);
  if (!byId("followed").value) fill("changes", [], "Choose a keyspace to see its changes as they happen.");
  byId("followed").onchange = ({ target }) => {
    newest += 1;
    say("following", "");
    if (target.value) follow(target.value, newest);
  };
}

function consumer({ name, spec, slices }) {
  const sum = (field) => slices.reduce((all, it) => all + Number(it[field]), 0);
  const each = (field) => [...new Set(slices.map((it) => it[field]).filter(Boolean))].join(", ");
  const dead = spec.dead_letters ? `${sum("dead")} in ${spec.dead_letters} ${each("trouble")}` : "not stored";
  const lag = time(Math.max(...slices.map((it) => Number(it.lag_ms))));
  const follows = `${spec.keyspace} ${text(spec.key_prefix)}`;
  const counts = ["failing", "late"].map((field) => [String(sum(field)), "n"]);
  return row([name, follows, each("node") || "no active workers", [lag, "n"], ...counts, [dead, sum("dead") || each("trouble") ? "bad" : ""]]);
}

/** Shows the consumers. They are asked for only where metrics name one, since that counts as a request. */
export async function consumers(metrics) {
  const any = metrics.some((it) => it.name === "hansa_consumer_lag_seconds");
  try {
    fill("consumers", any ? (await call("kv", "consumers")).consumers.map(consumer) : [], "no consumers");
  } catch (error) {
    fill("consumers", [], error.message);
  }
}
