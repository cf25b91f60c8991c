// A Hansa client over HTTP: nothing but `fetch`, in a browser, Node.js or Deno.
//
//   npm install typescript @types/node
//   npx tsc --strict --target es2022 --module nodenext --lib es2022,dom --types node client.mts
//   node client.mjs http://127.0.0.1:7201 http://127.0.0.1:7202
//
// NODE_EXTRA_CA_CERTS=certs/ca.crt makes Node.js believe https:// addresses of a cluster with certificates, and HANSA_TOKEN
// says who asks there: `hansa access token` makes one.
//
// Each address is where a node serves its console. The first is asked to put and get at every level, to compare and set, and to
// count once although it is asked twice; then a session moves to the second with its token, and changes are followed. Every step
// checks what came back. Ends with 0 when all of it held, else with 1.
//
// The keyspaces are those of deploy/compose/topology.toml and of `hansa demo`. All calls and their fields: /openapi.json.

type Level = "eventual" | "session" | "strong";
/** A text, or other bytes. */
type Bytes = string | { base64: string };

interface Receipt {
  served_in: string;
  /** Milliseconds; 64-bit numbers are texts. */
  staleness_ms?: string;
  durable_regions: string[];
  wan_round_trips: number;
}

interface Header {
  level: Level;
  session_token: Bytes;
  server_hlc: string;
  receipt: Receipt;
}

interface Options {
  level?: Level;
  session_token?: Bytes;
  request_id?: { session: string; seq: number; issued_hlc: string; attempt?: number; first_node?: string };
}

interface Change {
  kind: "put" | "delete" | "end" | "row";
  key: Bytes;
  sort: Bytes;
  value?: Bytes;
  total?: string;
  current: boolean;
}

interface Calls {
  changes: [
    { keyspace: string; key?: Bytes; key_prefix?: Bytes; cursor?: string; rows?: true; current_only?: true; wait_ms?: number },
    { header: Header; changes: Change[]; cursor: string; more: boolean; again: boolean },
  ];
  get: [{ keyspace: string; key: Bytes; options?: Options }, { header: Header; found: boolean; value?: Bytes; total?: string }];
  put: [{ keyspace: string; key: Bytes; value: Bytes; options?: Options }, { header: Header; etag: Bytes }];
  update: [{ keyspace: string; key: Bytes; increment: string; options?: Options }, { header: Header; total?: string }];
  compare_and_set: [
    { keyspace: string; key: Bytes; value?: Bytes; expect_absent?: true; expect_etag?: Bytes },
    { header: Header; etag: Bytes },
  ];
}

/** What a node refused, and whether anything was applied all the same. */
class Refused extends Error {
  constructor(
    readonly reason: string,
    readonly applied: "no" | "maybe",
    readonly etag: Bytes,
    message: string,
  ) {
    super(message);
  }
}

class Node {
  constructor(
    readonly address: string,
    readonly token?: string,
  ) {}

  async call<Name extends keyof Calls>(name: Name, request: Calls[Name][0]): Promise<Calls[Name][1]> {
    const response = await fetch(`${this.address}/v1/kv/${name}`, {
      method: "POST",
      headers: { "content-type": "application/json", ...(this.token ? { authorization: `Bearer ${this.token}` } : {}) },
      body: JSON.stringify(request),
      signal: AbortSignal.timeout(10_000),
    });
    const reply = await response.json();
    if (!response.ok) throw new Refused(reply.reason, reply.applied, reply.etag, reply.message);
    return reply;
  }
}

/** Replies with changes, for ever: each call goes on from the cursor before, at the next node if one fails. */
async function* changes(nodes: Node[], request: Calls["changes"][0]): AsyncGenerator<Calls["changes"][1]> {
  for (let failures = 0; ; ) {
    try {
      const reply = await nodes[failures % nodes.length].call("changes", request);
      request = { ...request, rows: undefined, cursor: reply.cursor, wait_ms: 5000 };
      yield reply;
    } catch (error) {
      if (error instanceof Refused && !["SHUTTING_DOWN", "NOT_HERE", "AWAITING_READMISSION"].includes(error.reason)) throw error;
      failures += 1;
      await new Promise((resolve) => setTimeout(resolve, 200));
    }
  }
}

function check(holds: boolean, what: string): asserts holds {
  if (!holds) throw new Error(what);
}

function say(what: string, { level, receipt }: Header): void {
  const stale = receipt.staleness_ms === undefined ? "" : `, at most ${receipt.staleness_ms} ms stale`;
  console.log(`${what}\n    level ${level}, in ${receipt.served_in}, ${receipt.wan_round_trips} WAN round trips${stale}`);
}

async function everyLevel(node: Node, run: string): Promise<void> {
  const levels: Level[] = ["eventual", "session", "strong"];
  for (const level of levels) {
    const [row, value] = [{ keyspace: "profiles", key: `${run}/${level}` }, `written at ${level}`];
    const put = await node.call("put", { ...row, value, options: { level } });
    const session_token = put.header.session_token;
    const got = await node.call("get", { ...row, options: { level, session_token } });
    say(`${level}: put and get`, got.header);
    check(got.found && got.value === value && got.header.level === level, `${level} get gave ${got.value}`);
  }
}

async function compareAndSet(node: Node, run: string): Promise<void> {
  const row = { keyspace: "profiles", key: `${run}/cas` };
  await node.call("compare_and_set", { ...row, expect_absent: true, value: "first" });
  const lost = await node.call("compare_and_set", { ...row, expect_absent: true, value: "second" }).catch((error) => error);
  check(lost instanceof Refused && lost.reason === "CONDITION_FAILED" && lost.applied === "no", `the second got ${lost}`);
  const won = await node.call("compare_and_set", { ...row, expect_etag: lost.etag, value: "second" });
  say("cas: one wins, the other learns the version and sets on it", won.header);
}

async function countOnce(node: Node, other: Node, run: string): Promise<void> {
  const row = { keyspace: "stock", key: `${run}/bolts` };
  const { header } = await node.call("get", { ...row, options: { level: "eventual" } });
  const session = BigInt.asUintN(64, BigInt(Date.now()) * 1_000_003n + 1n).toString();
  const first = { session, seq: 1, issued_hlc: header.server_hlc };
  const level = "strong";
  await node.call("update", { ...row, increment: "5", options: { level, request_id: first } });
  await node.call("update", { ...row, increment: "5", options: { level, request_id: first } });
  const found = await node.call("get", { ...row, options: { level } });
  say("increment: asked twice, counted once", found.header);
  check(found.total === "5", `the counter is ${found.total}`);
  // Below strong one node remembers it: another one asks that, or says that nobody can tell.
  const again: Options = { level: "eventual", request_id: { session, seq: 2, issued_hlc: found.header.server_hlc } };
  await node.call("update", { ...row, increment: "5", options: again });
  await other.call("update", { ...row, increment: "5", options: again }).catch((error) => {
    if (error.reason !== "UNKNOWN_OUTCOME") throw error;
  });
  const { total } = await node.call("get", { ...row, options: { level } });
  check(total === "10", `the counter is ${total}`);
}

async function moveSession(first: Node, second: Node, run: string): Promise<void> {
  const row = { keyspace: "profiles", key: `${run}/moves` };
  const put = await first.call("put", { ...row, value: "seen", options: { level: "session" } });
  const options: Options = { level: "session", session_token: put.header.session_token };
  const got = await second.call("get", { ...row, options });
  say("session: written at one node, read at the other", got.header);
  check(got.value === "seen", `the session lost its write: ${got.value}`);
}

async function follow(first: Node, second: Node, run: string): Promise<void> {
  const [row, written] = [{ keyspace: "profiles", key: `${run}/followed` }, ["one", "two", "three"]];
  const { cursor } = await first.call("changes", row);
  for (const value of written) await first.call("put", { ...row, value, options: { level: "eventual" } });
  const [told, until] = [[] as unknown[], Date.now() + 30_000];
  for await (const reply of changes([second, first], { ...row, cursor })) {
    told.push(...reply.changes.map((change) => change.value));
    if (told.length >= written.length || Date.now() > until) break;
  }
  check(told.join() === written.join(), `the changes were ${told}`);
  console.log("changes: three writes at one node, told in order by the other");
}

const [first, second] = process.argv.slice(2).map((address) => new Node(address, process.env.HANSA_TOKEN?.trim()));
if (!first || !second) {
  console.error("usage: client.mjs http[s]://HOST:PORT http[s]://HOST:PORT");
  process.exit(2);
}
const run = `client-ts/${Date.now()}-${Math.floor(Math.random() * 1e9)}`;
await everyLevel(first, run);
await compareAndSet(first, run);
await countOnce(first, second, run);
await moveSession(first, second, run);
await follow(first, second, run);
console.log("all of it held");
