// Tests the web console and server-sent events in Chromium, on three regions of its own. `test-client.sh` compiles and runs it:
//
//   node browser.test.mjs HANSA CHROMIUM DOCS [SCREENSHOT]
//
// DOCS is the manual's folder. The events test runs the manual's recipe, and needs nginx on the PATH.
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, type Socket, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { type Page, chromium } from "playwright-core";

const [binary, executablePath, docs, screenshot] = process.argv.slice(2);
const TIMEOUT_MS = 60_000;
const TYPES = ["set", "register", "counter", "quota", "distinct", "multi", "map", "bundle"];
const MARKUP = `<img src=x onerror="alert(1)"> & <b>#/%`;
/** The level at which `atomic` works in every type of keyspace. */
const SESSION = { level: "session" };

const folder = mkdtempSync(join(tmpdir(), "hansa-browser-"));
const running = new Set<ChildProcess>();
process.on("exit", (code) => {
  for (const child of running) child.kill("SIGKILL");
  if (code !== 0) console.error(readFileSync(join(folder, "log"), "utf8").split("\n").slice(-15).join("\n"));
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});
const log = openSync(join(folder, "log"), "a");

function start(program: string, args: string[]): ChildProcess {
  const child = spawn(program, args, { env: { PATH: process.env.PATH }, stdio: ["ignore", log, log] });
  running.add(child);
  child.on("exit", () => running.delete(child));
  return child;
}

async function stop(child: ChildProcess, signal: NodeJS.Signals): Promise<void> {
  assert(running.has(child), "the process has already exited");
  child.kill(signal);
  await once(child, "exit");
}

/** Repeats a check until it passes. */
async function eventually<T>(check: () => Promise<T>): Promise<T> {
  const deadline = performance.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > deadline) throw error;
      await sleep(50);
    }
  }
}

/**
 * Free ports from 20000 to 20999, which no other test uses. They are below the range from which the system takes the ports of outgoing
 * connections, so they stay free during a restart.
 */
async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  const first = Math.floor(Math.random() * 1000);
  for (let step = 0; ports.length < count; step += 1) {
    if (step === 1000) throw new Error(`fewer than ${count} ports from 20000 to 20999 are free`);
    const server = createServer().listen(20_000 + ((first + step) % 1000), "127.0.0.1");
    try {
      await once(server, "listening");
    } catch {
      continue;
    }
    ports.push((server.address() as AddressInfo).port);
    await once(server.close(), "close");
  }
  return ports;
}

const [proxyPort, dynamodbPort, ...ports] = await freePorts(11);
const nodes = ["a", "b", "c"].map((region, at) => {
  const [client, peer, http] = ports.slice(3 * at, 3 * at + 3).map((port) => `127.0.0.1:${port}`);
  return { region, name: `${region}-1`, client, peer, http };
});
type Node = (typeof nodes)[number];
const [a, b, c] = nodes;

const topology = [
  `cluster_id = "browser"\nepoch = 1`,
  ...nodes.map((it) => `[[regions]]\nname = "${it.region}"\nnodes = [{ name = "${it.name}", peer_address = "${it.peer}", client_address = "${it.client}" }]`),
  ...TYPES.map((type) => `[[keyspaces]]\nname = "${type}"\ntype = "${type}"\nshards = 4`),
];
writeFileSync(join(folder, "topology.toml"), topology.join("\n"));

const serve = (node: Node): ChildProcess =>
  start(binary, [
    ...["serve", "--node", node.name, "--topology", join(folder, "topology.toml"), "--data-dir", join(folder, node.name)],
    ...["--listen", node.client, "--peer-listen", node.peer, "--metrics-listen", node.http],
    ...(node === a ? ["--dynamodb-listen", `127.0.0.1:${dynamodbPort}`] : []),
    ...["--allowed-hosts", "db.test", "--allowed-origins", `http://shop.test:${proxyPort}`],
  ]);
const ready = (node: Node): Promise<void> => eventually(async () => assert((await fetch(`http://${node.http}/healthz?level=strong`)).ok));

/** Repeats an idempotent call until it succeeds. */
const call = (node: Node, path: string, request: object): Promise<void> =>
  eventually(async () => {
    const init = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(request) };
    const response = await fetch(`http://${node.http}/v1/${path}`, init);
    assert(response.ok, await response.text());
  });

const processes = nodes.map(serve);
const browser = await chromium.launch({
  executablePath,
  args: ["--no-proxy-server", "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
const pageErrors: Error[] = [];

/** Opens a page whose timers run for at most `pauseMs`, which shortens the pauses between polls and between reconnections. */
async function open(url: string, pauseMs: number): Promise<Page> {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => pageErrors.push(error));
  await page.addInitScript(`{ const real = setTimeout; window.setTimeout = (action, ms) => real(action, Math.min(ms, ${pauseMs})); }`);
  await page.goto(url);
  return page;
}

const shows = (page: Page, selector: string, hasText: string | RegExp): Promise<void> => page.locator(selector, { hasText }).first().waitFor();
const lists = (page: Page, selector: string, expected: string[]): Promise<void> =>
  eventually(async () => assert.deepEqual(await page.locator(selector).allTextContents(), expected));
/** Waits for these cells in the data browser's table. */
const hasCells = (page: Page, ...cells: string[]): Promise<void> => lists(page, "#rows td:not(:last-child)", cells);

async function browsesEveryType(page: Page): Promise<void> {
  const write = async (operation: string, value: string, field?: string): Promise<void> => {
    await page.selectOption("#operation", operation);
    if (field) await page.fill("#field", field);
    await page.fill("#value", value);
    await page.click("#write");
    await page.locator("#write:enabled").waitFor();
    assert.match((await page.textContent("#told")) ?? "", /^Written/);
  };
  const openKey = async (keyspace: string): Promise<void> => {
    await page.selectOption("#keyspace", keyspace);
    await page.fill("#key", MARKUP);
    await page.press("#key", "Enter");
    await shows(page, "#rows", "No rows");
  };
  await page.click("#to-data");
  for (const [type, operation, value, shown] of [
    ["set", "Add", MARKUP, MARKUP],
    ["register", "Put", MARKUP, MARKUP],
    ["counter", "Increment", "9007199254740993", "9007199254740993"],
    ["quota", "Increment", "7", "7"],
    ["distinct", "Count", "ada", "1"],
    ["bundle", "Put", MARKUP, MARKUP],
    ["multi", "Add a sibling", MARKUP, MARKUP],
  ]) {
    await openKey(type);
    await write(operation, value);
    await hasCells(page, shown);
    await lists(page, "#keys a", [MARKUP]);
  }
  await write("Add a sibling", "second");
  await eventually(async () => assert.deepEqual((await page.locator("#rows .sibling").allTextContents()).sort(), [MARKUP, "second"]));

  await call(a, "kv/update", { keyspace: "map", key: "flags", field: { flag: "verified" }, turn: true });
  await openKey("map");
  await write("Put a register", "Lyon", MARKUP);
  await hasCells(page, MARKUP, "register", "Lyon");
  await page.click("#rows button");
  await lists(page, "#answers td.wide", ["Lyon", "Lyon", "Lyon"]);
  await write("Increment a counter", "3", "visits");
  await write("Add to a set", "tea", "likes");
  await shows(page, "#rows tr", /^visitscounter3/);
  await shows(page, "#rows tr", /^likessettea/);
  assert.equal(await page.locator("main img, main b").count(), 0);
  await page.click("#keys a >> text=flags");
  await hasCells(page, "verified", "flag", "on");
}

async function browsesKeysAndRanges(page: Page): Promise<void> {
  const day = (at: number): string => `day-${String(at).padStart(3, "0")}`;
  const days = (length: number, first = 0): object[] => Array.from({ length }, (_, at) => ({ sort: day(first + at), put: `v${first + at}` }));
  await call(a, "kv/atomic", { keyspace: "register", key: "orders", changes: days(100), options: SESSION });
  await call(a, "kv/atomic", { keyspace: "register", key: "orders", changes: days(20, 100), options: SESSION });
  await call(a, "kv/put", { keyspace: "register", key: { base64: "//8=" }, value: { base64: "/w==" } });
  await call(a, "kv/atomic", { keyspace: "set", key: "cart", changes: ["AMBER", "SALT", "TEA"].map((add) => ({ add })), options: SESSION });

  // A list has the keyspace's level unless the user chooses another.
  const keyScan = page.waitForResponse((it) => it.url().endsWith("/kv/scan") && it.request().postDataJSON().keyspace === "register");
  await page.selectOption("#keyspace", "register");
  assert.equal((await (await keyScan).json()).header?.level, "strong");
  await lists(page, "#keys a", [MARKUP, "base64 //8=", "orders"]);
  await page.locator("#keys a", { hasText: "base64" }).click();
  await hasCells(page, "base64 /w==");
  // The address of a binary key survives a reload, and a link to one row compares the levels.
  await page.reload();
  await lists(page, "#answers td.wide", ["base64 /w==", "base64 /w==", "base64 /w=="]);

  await page.fill("#prefix", "ord");
  await lists(page, "#keys a", ["orders"]);
  await page.click("#keys a");
  await shows(page, "#rows-note", "100 rows so far");
  await page.click("#count");
  await shows(page, "#rows-note", "120 rows in this range");
  await page.click("#more-rows");
  await shows(page, "#rows-note", /^120 rows$/);
  await page.fill("#lower", day(98));
  await page.fill("#upper", day(101));
  await page.selectOption("#upper-kind", "lt");
  await page.selectOption("#order", "descending");
  await hasCells(page, day(100), "v100", day(99), "v99", day(98), "v98");

  await page.goto(`http://${a.http}/ui#set/cart`);
  await hasCells(page, "AMBER", "SALT", "TEA");
  await page.fill("#lower", "B");
  await page.click("#apply");
  await hasCells(page, "SALT", "TEA");

  await call(b, "kv/update", { keyspace: "set", key: "cart", add: "WAX", options: { level: "strong" } });
  const strongScan = page.waitForResponse((it) => it.url().endsWith("/kv/scan") && it.request().postDataJSON().key === "cart");
  await page.selectOption("#read-level", "strong");
  assert.equal((await (await strongScan).json()).header?.level, "strong");
  await hasCells(page, "SALT", "TEA", "WAX");
  await page.selectOption("#read-level", "default");
}

async function managesAnIndex(page: Page): Promise<void> {
  const pointer = "/<b>status";
  // A double cannot tell these numbers apart.
  const value = (at: number): string => `{"<b>status":${JSON.stringify(at === 3 ? "paid" : MARKUP)},"placed":1000000000000000000${at}}`;
  const changes = [0, 1, 2, 3].map((at) => ({ sort: String(at), put: value(at) }));
  await call(a, "kv/atomic", { keyspace: "register", key: `indexed/${MARKUP}`, changes, options: SESSION });
  const act = (label: string): Promise<void> => page.locator("#index-list button", { hasText: label }).click();
  const finds = async (...rows: number[]): Promise<void> => {
    await page.click("#run-search");
    await lists(page, "#found td", rows.flatMap((at) => [`indexed/${MARKUP}`, String(at), value(at)]));
  };

  await page.click("#to-indexes");
  await page.selectOption("#indexed", "register");
  await shows(page, "#index-list", "No indexes");
  await page.fill("#index-name", "by-status");
  await page.fill("#index-key-prefix", "indexed/");
  await page.click("#create-index");
  await shows(page, "#create-told", "Nothing was changed");
  await page.fill("#match-fields input", pointer);
  await page.fill("#order-fields input", "/placed");
  await page.selectOption("#order-fields select", "number");
  await page.click("#create-index");
  await shows(page, "#create-told", "Created by-status");
  await shows(page, "#index-list tr", /^by-statusmatch \/<b>status \(string\)order \/placed \(number\)key prefix indexed\/ready/);

  await act("Query");
  await page.fill("#search-match input", MARKUP);
  await finds(0, 1, 2);
  await page.fill("#search-lower", "10000000000000000001");
  await page.selectOption("#search-order", "descending");
  await page.selectOption("#search-level", "strong");
  await finds(2, 1);
  await page.check("#search-all");
  await finds(0, 1, 2, 3);
  assert.equal(await page.locator("main img, main b").count(), 0);

  await act("Verify");
  await shows(page, "#verification-note", "The entries match the rows on every node");
  assert.equal(await page.locator("#verified tr").count(), nodes.length);
  await shows(page, "#verified tr", new RegExp(`^${a.name}${a.region}4040$`));

  await Promise.all([page.waitForEvent("dialog").then((it) => it.accept()), act("Drop")]);
  await shows(page, "#index-told", "Dropped by-status");
  await shows(page, "#index-list", "No indexes");
}

async function editsAndDeletes(page: Page): Promise<void> {
  const strong = { level: "strong" };
  const put = (keyspace: string, key: string, fields: object): Promise<void> => call(a, "kv/put", { keyspace, key, options: strong, ...fields });
  const get = async (keyspace: string, key: string, fields: object = {}): Promise<{ found: boolean; value: unknown; expires_at_ms: string }> => {
    const body = JSON.stringify({ keyspace, key, options: strong, ...fields });
    return eventually(async () => {
      const response = await fetch(`http://${a.http}/v1/kv/get`, { method: "POST", headers: { "content-type": "application/json" }, body });
      assert(response.ok);
      return response.json();
    });
  };
  const visit = async (keyspace: string, key: string): Promise<void> => {
    await page.goto(`http://${a.http}/ui#${keyspace}/${key}`);
    await page.reload();
  };
  const begin = async (label: string): Promise<void> => {
    await page.locator("#rows button", { hasText: label }).first().click();
    await page.locator("#commit:enabled").waitFor();
  };
  const commit = async (): Promise<void> => {
    // The list is loaded again after the write.
    await Promise.all([page.waitForResponse("**/kv/scan"), page.click("#commit")]);
    await page.locator("#editor").waitFor({ state: "hidden" });
    await shows(page, "#rows-note", /rows?$/);
  };
  const answer = async (accepts: boolean, button: string): Promise<void> => {
    const asked = page.waitForEvent("dialog").then((it) => (accepts ? it.accept() : it.dismiss()));
    await Promise.all([asked, page.click(button)]);
  };

  // The editor has the whole value, keeps its expiration time, and shows markup as text.
  const long = `\ufeff\n${MARKUP}\n${"é".repeat(500)} `;
  await put("register", "edited", { value: long, ttl_ms: 3_600_000 });
  const { expires_at_ms: expiry } = await get("register", "edited");
  await visit("register", "edited");
  await begin("Edit");
  assert.equal(await page.inputValue("#draft"), long);
  await page.fill("#draft", `${long}!`);
  await commit();
  const edited = await get("register", "edited");
  assert.equal(edited.value, `${long}!`);
  assert(Math.abs(Number(edited.expires_at_ms) - Number(expiry)) < TIMEOUT_MS, `${expiry} became ${edited.expires_at_ms}`);

  // A concurrent change is shown first, and the draft survives.
  await begin("Edit");
  await page.fill("#draft", "mine");
  await put("register", "edited", { value: MARKUP, ttl_ms: 3_600_000 });
  await page.click("#commit");
  await shows(page, "#editor-told", "the row has changed");
  await lists(page, "#stored pre", [MARKUP]);
  assert.equal(await page.locator("main img, main b").count(), 0);
  assert.equal((await get("register", "edited")).value, MARKUP);
  await page.uncheck("#keep");
  await commit();
  await hasCells(page, "mine");
  assert.equal((await get("register", "edited")).expires_at_ms, "0");

  // An empty value needs a confirmation, in the editor and in the form.
  await begin("Edit");
  await page.fill("#draft", "");
  await answer(false, "#commit");
  await page.click("#cancel");
  await answer(false, "#write");
  assert.equal((await get("register", "edited")).value, "mine");
  await answer(true, "#write");
  await hasCells(page, "empty");

  await begin("Delete");
  await put("register", "edited", { value: "newer" });
  await page.click("#commit");
  await shows(page, "#editor-told", "the row has changed");
  assert.equal((await get("register", "edited")).value, "newer");
  await commit();
  await shows(page, "#rows", "No rows");

  // A text area would alter these values.
  for (const [key, value, base64] of [["binary", { base64: "/wCA" }, "/wCA"], ["crlf", "é\r\n", "w6kNCg=="]] as const) {
    await put("register", key, { value });
    await visit("register", key);
    await begin("Edit");
    assert.equal(await page.inputValue("#draft"), base64);
    await page.fill("#draft", "not base64!");
    await page.click("#commit");
    await shows(page, "#editor-told", "Nothing was written");
    await page.fill("#draft", base64);
    await commit();
    assert.deepEqual((await get("register", key)).value, value);
  }

  await put("multi", "other", { value: "one" });
  for (const [keyspace, fields] of [["bundle", { sort: "s" }], ["map", { field: { register: "r" } }], ["multi", {}]] as const) {
    await put(keyspace, "other", { value: "two", ttl_ms: keyspace === "map" ? 3_600_000 : 0, ...fields });
    await visit(keyspace, "other");
    await begin("Edit");
    if (keyspace === "multi") await shows(page, "#editor-note", "replaces all 2 siblings");
    await page.fill("#draft", "three");
    await commit();
    await shows(page, "#rows", "three");
    assert.equal(await page.locator("#rows .sibling", { hasText: /one|two/ }).count(), 0);
    assert.equal((await get(keyspace, "other", fields)).expires_at_ms !== "0", keyspace === "map");
    await begin("Delete");
    await commit();
    await shows(page, "#rows", "No rows");
  }
  for (const [keyspace, fields] of [["set", { add: "e" }], ["map", { field: { set: "s" }, add: "e" }], ["map", { field: { flag: "f" }, turn: true }]] as const) {
    await call(a, "kv/update", { keyspace, key: "other", ...fields });
    await visit(keyspace, "other");
    await begin("Delete");
    await commit();
    await shows(page, "#rows", "No rows");
  }
  await visit("counter", encodeURIComponent(MARKUP));
  await begin("Delete");
  await commit();
  await page.locator("#rows", { hasText: "9007199254740993" }).waitFor({ state: "hidden" });
}

async function managesTableItems(page: Page): Promise<void> {
  const init = ["dynamodb", "init", "--shards", "1", "--endpoint", a.client];
  await eventually(() => new Promise<void>((resolve, reject) => execFile(binary, init, { env: {} }, (error) => (error ? reject(error) : resolve()))));
  const headers = {
    authorization: "AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host;x-amz-date;x-amz-target, Signature=00",
    "x-amz-date": "20260101T000000Z",
    "x-amz-target": "DynamoDB_20120810.CreateTable",
  };
  const body = JSON.stringify({
    TableName: "Orders",
    BillingMode: "PAY_PER_REQUEST",
    KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
    AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
  });
  await eventually(async () => assert.match(await (await fetch(`http://127.0.0.1:${dynamodbPort}`, { method: "POST", headers, body })).text(), /TableDescription|already exists/));
  const save = async (button: string, item: object): Promise<void> => {
    await page.locator("#tables").getByRole("button", { name: button }).click();
    await page.fill("#item-draft", JSON.stringify(item));
    await page.click("#item-commit");
  };
  const hasItem = (others: string): Promise<void> => lists(page, "#items td.wide", [MARKUP, others]);
  const id = { S: MARKUP };

  await page.goto(`http://${a.http}/ui#/tables/Orders`);
  await page.reload();
  await save("Add an item", { id, total: { N: "x" } });
  await shows(page, "#item-told", /^Nothing was written.*numeric value/);
  await page.click("#item-cancel");
  await save("Add an item", { id, total: { N: "1" } });
  await hasItem(`{"total":{"N":"1"}}`);
  await save("Edit", { id, paid: { BOOL: true } });
  await hasItem(`{"paid":{"BOOL":true}}`);

  await page.goto(`http://${a.http}/ui#dynamodb`);
  await page.click("#keys a >> text=Orders/");
  await lists(page, "#rows button", ["Inspect"]);
  assert(await page.isHidden("#writing"));
  await call(a, "kv/put", { keyspace: "dynamodb", key: await page.inputValue("#key"), value: "invalid" });
  await page.click("#managed a");
  await shows(page, "#items-note", "has an invalid item");
  await save("Replace", { id });
  await hasItem("");
  assert.equal(await page.locator("main img, main b").count(), 0);
  await page.click("#items button >> text=Delete");
  await page.click("#item-commit");
  await shows(page, "#items", "No items");
}

/** Waits until the console shows this severity, and the same verdict as `hansa check`. */
async function agreesWithCheck(page: Page, severity: string): Promise<void> {
  await shows(page, "#severity", severity);
  await eventually(async () => {
    const args = ["check", "--format", "json", "--endpoint", nodes.map((it) => it.client).join(",")];
    const output = await new Promise<string>((resolve) => execFile(binary, args, { env: {} }, (_, stdout) => resolve(stdout)));
    // The command knows a node that does not respond only by its address.
    const check = JSON.parse(nodes.reduce((text, it) => text.replaceAll(`http://${it.client}`, it.name), output));
    assert.equal(check.severity.toUpperCase(), severity);
    assert.equal(await page.textContent("#severity"), severity);
    assert.equal(await page.textContent("#can-lose"), check.can_lose);
    assert.deepEqual(await page.locator("#findings li").allTextContents(), check.findings.map((it: { message: string }) => it.message));
  });
}

async function showsTheCluster(): Promise<void> {
  const apply = (...set: string[]): Promise<void> => call(a, "admin/apply_topology", { set });
  const page = await open(`http://${a.http}/ui`, 200);
  await agreesWithCheck(page, "OK");
  for (const { name } of nodes) await shows(page, "#nodes tr", new RegExp(`^${name}.*voting.* stored.* free.*iB in use`));
  await shows(page, "#health", "serving eventual, session, strong, regional");
  if (screenshot) await page.screenshot({ path: screenshot });
  await apply("keyspaces.added.type=register", "keyspaces.added.regions=a", "keyspaces.added.replicas=1");
  await shows(page, "#keyspaces a", "added");

  await stop(processes[2], "SIGKILL");
  await agreesWithCheck(page, "WARNING");
  await shows(page, "#nodes tr", new RegExp(`^${c.name}.*unreachable`));
  // This rebalancing cannot finish, because it needs the stopped node.
  await apply("keyspaces.added.regions=a,b,c");
  await shows(page, "#rebalancing", new RegExp(`stage 1 of 3.*Waiting for .*${c.name}`));
  await shows(page, "#nodes tr", new RegExp(`^${b.name}.*learning.*copied`));

  await stop(processes[1], "SIGKILL");
  await agreesWithCheck(page, "CRITICAL");
  await stop(processes[0], "SIGKILL");
  await shows(page, "#severity", "UNKNOWN");
}

/** Follows a stream through nginx, from the node's origin and from another one, while the node restarts. */
async function eventsResumeBehindNginx(): Promise<void> {
  if (spawnSync("nginx", ["-v"]).error) return console.log("not run: server-sent events behind a proxy: nginx is missing");
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path ${folder}/nginx;`);
  writeFileSync(
    join(folder, "nginx.conf"),
    `daemon off; master_process off; pid ${folder}/nginx.pid; events {}
    http { access_log off; ${temporary.join(" ")}
      server { listen 127.0.0.1:${proxyPort};
        location / { proxy_pass http://${a.http}; proxy_set_header Host $http_host; }
        location = /page { default_type text/html; return 200 "<title>page</title>"; } } }`,
  );
  start("nginx", ["-p", folder, "-e", "stderr", "-c", join(folder, "nginx.conf")]);
  await eventually(async () => assert((await fetch(`http://127.0.0.1:${proxyPort}/healthz`)).ok));

  const recipe = /```js\n(function followChanges[^]*?)```/.exec(readFileSync(join(docs, "build/change-streams.md"), "utf8"));
  assert(recipe, "the manual has no recipe");
  const follow = async (host: string, url: string): Promise<Page> => {
    const page = await open(`http://${host}:${proxyPort}/page`, 200);
    await page.addScriptTag({
      content: `${recipe[1]}
        const show = (text) => document.body.append(text, " ");
        followChanges("${url}", (page) => page.changes.forEach((it) => show(it.key)), (error) => show(error.message + error.reason));`,
    });
    return page;
  };
  const put = (node: Node, key: string): Promise<void> => call(node, "kv/put", { keyspace: "register", key, value: "", options: { level: "eventual" } });
  const stream = "/v1/changes/register?key_prefix=event&from=rows";
  await put(a, "event-1");
  const pages = [await follow("db.test", stream), await follow("shop.test", `http://db.test:${proxyPort}${stream}`)];
  const allShow = (key: string): Promise<void[]> => Promise.all(pages.map((page) => shows(page, "body", key)));
  await allShow("event-1");
  await put(a, "event-2");
  await allShow("event-2");

  const badGateway = pages[0].waitForResponse((it) => it.status() === 502);
  await stop(processes[0], "SIGTERM");
  const resumedFrom = new URL((await badGateway).url()).searchParams.get("from");
  assert(resumedFrom && resumedFrom !== "rows", `the page resumes from ${resumedFrom}`);
  await put(b, "event-3");
  processes[0] = serve(a);
  await ready(a);
  await put(a, "event-4");
  await allShow("event-3");
  await allShow("event-4");

  pages.push(await follow("db.test", "/v1/changes/missing"), await follow("unlisted.test", stream));
  await shows(pages[2], "body", "UNKNOWN_KEYSPACE");
  await shows(pages[3], "body", "allowed_hosts");
  await pages[0].goto(`http://db.test:${proxyPort}/ui`);
  await shows(pages[0], "#nodes", a.name);
  // A call from the allowed origin needs a preflight request.
  const init = JSON.stringify({ method: "POST", headers: { "content-type": "application/json" }, body: "{}" });
  const status = `fetch("http://db.test:${proxyPort}/v1/admin/status", ${init}).then((it) => it.status, () => "blocked")`;
  assert.equal(await pages[1].evaluate(status), 200);
  assert.equal(await pages[3].evaluate(status), "blocked");
  for (const page of pages) await page.close();
}

/** Opens streams until the node rejects one, and then probes it. */
async function probesPassWhileStreamsFillTheNode(): Promise<void> {
  const [host, port] = b.http.split(":");
  const sockets: Socket[] = [];
  const request = (path: string, until: string): Promise<string> =>
    new Promise((resolve, reject) => {
      let received = "";
      const socket = connect(Number(port), host).setEncoding("utf8");
      sockets.push(socket);
      socket.on("data", (text) => (received += text).includes(until) && resolve(received));
      socket.on("error", reject).on("close", () => reject(new Error(`${path}: the connection closed after "${received}"`)));
      socket.write(`GET ${path} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n`);
    });
  const stream = (): Promise<string> => request("/v1/changes/counter?key=none", "}\n\n");
  while (!(await stream()).includes("limit of HTTP connections")) assert(sockets.length < 2048, "the node accepts too many streams");
  assert.match(await request("/healthz", "\r\n\r\n"), /^HTTP\/1.1 200/);
  assert.match(await request("/metrics", "\r\n\r\n"), /^HTTP\/1.1 200/);
  for (const socket of sockets) socket.destroy();
  await eventually(async () => assert.match(await stream(), /^id: /m));
}

async function step(name: string, test: () => Promise<void>): Promise<void> {
  const began = performance.now();
  await test();
  assert.deepEqual(pageErrors, []);
  console.log(`${name}: ok (${((performance.now() - began) / 1000).toFixed(1)} s)`);
}

try {
  await Promise.all(nodes.map(ready));
  const page = await open(`http://${a.http}/ui`, TIMEOUT_MS);
  await step("console: every type", () => browsesEveryType(page));
  await step("console: keys and ranges", () => browsesKeysAndRanges(page));
  await step("console: edit and delete", () => editsAndDeletes(page));
  await step("console: indexes", () => managesAnIndex(page));
  await step("console: DynamoDB tables", () => managesTableItems(page));
  await page.close();
  await step("events: behind nginx, across a restart", eventsResumeBehindNginx);
  await step("events: probes on a full node", probesPassWhileStreamsFillTheNode);
  await step("console: verdict, nodes and rebalancing", showsTheCluster);
} finally {
  await browser.close();
}
process.exit(0);
