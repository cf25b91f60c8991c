// `hansa-client/testing`: a real database for the tests of an application, with any test framework.

import { randomBytes } from "node:crypto";

import { Client } from "./client.js";
import { amend, HansaError, invalid } from "./errors.js";
import { text } from "./indexes.js";
import type { KeyspaceSpec } from "./keyspaces.js";
import { exactOptions } from "./options.js";
import { ignore } from "./scope.js";
import { nodeForKeyspaces, testNode, type TestNode } from "./test-node.js";
import * as wire from "./wire.js";

export { testNode, type TestNode };

/** Tests often run on a busy machine. */
const PATIENT = { deadlineMs: 30_000, connectTimeoutMs: 30_000, keepaliveTimeoutMs: 30_000 };
/** Tests with fixed names take turns through this lock. The Python SDK uses the same one. */
const TURN = { keyspace: "test-locks", key: "fixed-names", waitMs: 60_000 };

export interface TestDatabaseOptions {
  /** Omits the random prefix of the keyspaces' names. Such tests take turns on a node, and fail if a name is taken. */
  fixedNames?: boolean | undefined;
}

type Cleanup = () => Promise<unknown>;

/** A client and empty keyspaces for one test. Closing it purges only these keyspaces and their consumers. */
export class TestDatabase {
  readonly #cleanups: Cleanup[];

  private constructor(
    readonly client: Client,
    /** The node's URLs, for an application that creates its own client. */
    readonly node: TestNode,
    /** The prefix of the keyspaces' names. It is empty with `fixedNames`. */
    readonly prefix: string,
    cleanups: Cleanup[],
  ) {
    this.#cleanups = cleanups;
  }

  /** Creates the keyspaces, whose names can have 42 characters before they get the prefix. The first call starts the node. */
  static async create(keyspaces: readonly KeyspaceSpec[], options?: TestDatabaseOptions): Promise<TestDatabase> {
    const fixedNames = wire.flag(exactOptions("`TestDatabase.create`", [options]).fixedNames, "fixedNames");
    const prefix = fixedNames ? "" : `test-${randomBytes(8).toString("hex")}-`;
    const specs = wire.list(keyspaces, "keyspaces").map((it) => ({ ...it, name: prefix + text(it?.name, "name") }));
    const names = specs.map((it) => it.name);
    const node = await nodeForKeyspaces(names.length);
    const cleanups: Cleanup[] = [];
    const connect = async () => {
      const client = await Client.connect({ ...PATIENT, endpoints: node.endpoint });
      cleanups.push(() => client.close());
      return client;
    };
    try {
      // The test may close the client that it gets.
      const admin = await connect();
      // Other calls would retry for longer than a test framework waits, and hide the cause.
      if (admin.endpoints().every((it) => it.down)) await admin.listKeyspaces({ deadlineMs: 1000 });
      if (fixedNames) await claim(admin, names, cleanups);
      cleanups.push(() => purge(admin, names));
      await admin.createKeyspaces(specs).catch((error: unknown) => {
        if (error instanceof HansaError && error.applied === "no") cleanups.pop();
        throw error;
      });
      return new TestDatabase(await connect(), node, prefix, cleanups);
    } catch (error) {
      await cleanUp(cleanups).catch(ignore);
      throw error;
    }
  }

  /** Returns the full name of the keyspace that was defined as `name`. */
  keyspace(name: string): string {
    return this.prefix + name;
  }

  /** Closes the client, deletes the keyspaces' consumers and purges the keyspaces. */
  close(): Promise<void> {
    return cleanUp(this.#cleanups.splice(0));
  }

  /** Closes the database at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/** Makes sure that the names are free, and that no other test uses them until the cleanup. */
async function claim(admin: Client, names: string[], cleanups: Cleanup[]): Promise<void> {
  await admin.createKeyspaces([{ name: TURN.keyspace, type: "register" }]);
  const lock = await admin.lock(TURN.keyspace, TURN.key, { waitMs: TURN.waitMs }).catch((error: unknown) => {
    if (!(error instanceof HansaError) || error.reason !== "CONDITION_FAILED") throw error;
    throw amend(error, { description: "another test database with `fixedNames` is still open: close each one" });
  });
  cleanups.push(() => lock.release());
  const { keyspaces, dropped } = await admin.topology();
  // The cleanup would purge a dropped keyspace, whose data its owner may still want.
  const taken = [...keyspaces, ...dropped].map((it) => it.name).filter((it) => names.includes(it));
  if (taken.length === 0) return;
  const advice = "Create them only through `TestDatabase`, or purge them if a killed test has left them";
  throw invalid(`these keyspaces already exist, and were left unchanged: ${taken.join(", ")}. ${advice}`);
}

async function purge(admin: Client, names: string[]): Promise<void> {
  // A consumer outlives its keyspace, and would keep its name from the next test.
  try {
    for (const { name, spec } of await admin.consumers()) {
      if (names.includes(spec.keyspace)) await admin.deleteConsumer(name);
    }
  } finally {
    await admin.purgeKeyspaces(names);
  }
}

/** Runs all steps in reverse order, and then throws the first error. */
async function cleanUp(cleanups: Cleanup[]): Promise<void> {
  const errors: unknown[] = [];
  for (const step of cleanups.reverse()) await step().catch((error: unknown) => errors.push(error));
  if (errors.length > 0) throw errors[0];
}
