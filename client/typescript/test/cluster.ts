// Clusters of real nodes on free loopback ports. HANSA_BINARY is the path of the `hansa` program.

import assert from "node:assert/strict";
import { execFile, spawn, type ChildProcess } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import type { TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { Client, type ClientOptions } from "hansa-client";

import { eventually, PATIENT } from "./support.js";

/** Relative to the compiled file, which is in test/dist/test. */
export const CONFORMANCE = fileURLToPath(new URL("../../../../conformance", import.meta.url));
export const THREE_REGIONS = readFileSync(join(CONFORMANCE, "topology.toml"), "utf8");

export function oneNode(keyspaces: Record<string, string>): string {
  const tables = Object.entries(keyspaces).map(([name, type]) => `[[keyspaces]]\nname = "${name}"\ntype = "${type}"`);
  return `cluster_id = "test"
epoch = 1
[[regions]]
name = "us-east"
nodes = [{ name = "us-east-1", peer_address = "{peer:us-east-1}", client_address = "{client:us-east-1}" }]
${tables.map((it) => `${it}\nshards = 1`).join("\n")}`;
}

export const BINARY = resolve(
  process.env.HANSA_BINARY ?? assert.fail("set HANSA_BINARY to the path of the hansa program"),
);
/** The caller's Hansa settings must not reach the nodes. */
export const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([it]) => !it.startsWith("HANSA_")));

const running = new Set<ChildProcess>();
process.on("exit", () => running.forEach((it) => it.kill("SIGKILL")));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

const usedPorts = new Set<number>();

async function isFree(port: number): Promise<boolean> {
  const server = createServer().listen(port, "127.0.0.1");
  if (!(await once(server, "listening").catch(() => undefined))) return false;
  await once(server.close(), "close");
  return true;
}

// These tests own the ports 16000 to 19999, which are below the ephemeral range, so no outgoing connection can take one.
// Nodes use the lower half, and demos use the upper half.
async function freeAddress(): Promise<string> {
  for (;;) {
    const port = randomInt(16_000, 18_000);
    if (usedPorts.has(port)) continue;
    usedPorts.add(port);
    if (await isFree(port)) return `127.0.0.1:${port}`;
  }
}

/** Returns the first of 300 free ports. The demo also uses ports from 901 above that port, if they are free. */
async function freeDemoBase(): Promise<number> {
  for (;;) {
    const first = randomInt(18_000, 19_000);
    let free = 0;
    while (free < 300 && (await isFree(first + free))) free += 1;
    if (free === 300) return first;
  }
}

/** Runs `hansa demo` until the test ends, and returns the value of `HANSA_ENDPOINTS` that it prints. */
export async function startDemo(t: TestContext): Promise<string> {
  const args = ["demo", "--port-base", `${await freeDemoBase()}`];
  const demo = spawn(BINARY, args, { env: ENVIRONMENT, stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(demo, "exit");
  // The demo stops its nodes when it is interrupted.
  const interrupt = () => demo.kill("SIGINT");
  process.on("exit", interrupt);
  t.after(() => (interrupt(), exited));
  let output = "";
  return new Promise((resolve, reject) => {
    demo.stdout.on("data", (text: Buffer) => {
      const endpoints = /HANSA_ENDPOINTS=(\S+)\n/.exec((output += text.toString()))?.[1];
      if (endpoints) resolve(endpoints);
    });
    exited.then(() => reject(new Error(`the demo has exited:\n${output}`)), reject);
  });
}

export class Node {
  readonly region: string;
  log = "";
  #process: ChildProcess | undefined;

  constructor(
    readonly name: string,
    readonly url: string,
    private readonly dir: string,
    private readonly flags: string[],
  ) {
    this.region = name.replace(/-\d+$/, "");
  }

  start(): void {
    const flags = ["--node", this.name, "--data-dir", this.name, "--metrics-listen", "off", ...this.flags];
    const child = spawn(BINARY, ["serve", ...flags], {
      cwd: this.dir,
      env: ENVIRONMENT,
      stdio: ["ignore", "ignore", "pipe"],
    });
    child.stderr.on("data", (text: Buffer) => (this.log = (this.log + text.toString()).slice(-4000)));
    child.on("exit", () => running.delete(child));
    running.add(child);
    this.#process = child;
  }

  async stop(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    if (!this.#process || !running.has(this.#process)) return;
    const exited = once(this.#process, "exit");
    this.#process.kill(signal);
    await exited;
  }
}

export class Cluster {
  readonly dir = mkdtempSync(join(tmpdir(), "hansa-typescript-"));
  readonly certs = join(this.dir, "certs");
  readonly nodes: Node[] = [];
  readonly #clients: Client[] = [];

  /** Starts the nodes, and waits until a strong write to the keyspace `registers` succeeds through each of them. */
  async start(template: string, { secure = false } = {}): Promise<void> {
    let topology = template;
    for (const [, name = ""] of template.matchAll(/"\{peer:(.*?)\}"/g)) {
      const [peer, client] = [await freeAddress(), await freeAddress()];
      topology = topology.replaceAll(`{peer:${name}}`, peer).replaceAll(`{client:${name}}`, client);
      const flags = ["--listen", client, "--peer-listen", peer, ...(secure ? ["--certs", this.certs] : [])];
      this.nodes.push(new Node(name, `${secure ? "https" : "http"}://${client}`, this.dir, flags));
    }
    writeFileSync(join(this.dir, "topology.toml"), topology);
    if (secure) await this.run("certs", "create", "--topology", "topology.toml", "certs");
    this.nodes.forEach((it) => it.start());
    await Promise.all(this.nodes.map((it) => this.ready(it)));
  }

  get first(): Node {
    return this.nodes[0] ?? assert.fail("the cluster has not started");
  }

  async ready(node: Node): Promise<void> {
    const certs = node.url.startsWith("https") ? { dir: this.certs, user: "root" } : undefined;
    const client = await this.client([node], { certs });
    try {
      await eventually(() => client.put("registers", `ready/${node.name}`, "", { level: "strong" }));
    } catch (cause) {
      throw new Error(`${node.name} is not ready:\n${node.log}`, { cause });
    } finally {
      await client.close();
    }
  }

  /** Returns a client whose home is the region of the first node. It is closed with the cluster. */
  async client(nodes: Node[], options: Partial<ClientOptions> = {}): Promise<Client> {
    const endpoints = nodes.map(({ url, region }) => ({ url, region }));
    const client = await Client.connect({ ...PATIENT, endpoints, region: nodes[0]?.region, ...options });
    this.#clients.push(client);
    return client;
  }

  /** Runs a `hansa` command in the cluster's directory, and returns its output. */
  async run(...args: string[]): Promise<string> {
    return (await promisify(execFile)(BINARY, args, { cwd: this.dir, env: ENVIRONMENT })).stdout;
  }

  async stop(): Promise<void> {
    await Promise.all(this.#clients.map((it) => it.close()));
    await Promise.all(this.nodes.map((it) => it.stop()));
    rmSync(this.dir, { recursive: true, force: true });
  }
}
