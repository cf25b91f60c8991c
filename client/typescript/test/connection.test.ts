// The gRPC transport, against HTTP/2 servers that the tests control.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer as createHttp1Server } from "node:http";
import { createServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo, Server } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { create, toBinary } from "@bufbuild/protobuf";

import { PipeReplySchema } from "../src/generated/hansa/v1/kv_pb.js";
import { connect, oneNode } from "./fake.js";
import { eventually, failure, TIMEOUT } from "./support.js";

const GRPC = { ":status": 200, "content-type": "application/grpc" };
const identity = { clusterId: "fake", node: "east-1", region: "east", version: "0.5.0" };
const hello = { case: "hello", value: identity } as const;
const HELLO = frame(toBinary(PipeReplySchema, create(PipeReplySchema, { body: hello })));

function frame(message: Uint8Array): Buffer {
  return Buffer.concat([Buffer.of(0, 0, 0, 0, message.length), message]);
}

async function listen(t: TestContext, server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => void server.close());
  return `http://localhost:${(server.address() as AddressInfo).port}`;
}

function serve(t: TestContext, handle: (stream: ServerHttp2Stream, path?: string) => unknown): Promise<string> {
  const server = createServer().on("stream", (stream, headers) =>
    handle(
      stream.on("error", () => {}),
      headers[":path"],
    ),
  );
  return listen(t, server);
}

describe("connections", TIMEOUT, () => {
  test("a message can arrive byte by byte", async (t) => {
    const url = await serve(t, async (stream) => {
      stream.respond(GRPC);
      for (const byte of HELLO) await sleep(stream.write(Buffer.of(byte)) ? 1 : 10);
    });
    assert.equal((await connect(t, [], { endpoints: [url] })).endpoints()[0]?.node, "east-1");
  });

  test("large and small messages keep their boundaries", async (t) => {
    const [client, node] = await oneNode(t);
    node.handle = (it) => it.body.case === "put" && it.succeed({ etag: it.body.value.value });
    const values = [0, 1, 1 << 20, 16_379, 3, 1 << 20, 70_000].map((size, index) => Buffer.alloc(size, index));
    const written = await Promise.all(values.map((it) => client.put("k", "a", it)));
    assert.ok(written.every((it, index) => values[index]?.equals(it.etag)));
  });

  test("a server that is not a node is described", async (t) => {
    const cases: [(stream: ServerHttp2Stream) => void, RegExp][] = [
      [(it) => it.respond({ ":status": 404 }), /not the client port.*404/],
      [(it) => it.respond({ ":status": 503 }), /\d: the reply is not gRPC.*503/],
      [(it) => it.respond({ ...GRPC, "grpc-status": "14", "grpc-message": "caf%C3%A9 closed" }), /café closed/],
      [(it) => (it.respond(GRPC), it.write(Buffer.of(0, 255, 0, 0, 0))), /too large/],
      [(it) => (it.respond(GRPC), it.write(frame(Buffer.of(255)))), /not the client port.*invalid reply/],
      [(it) => (it.respond(GRPC), it.end(HELLO.subarray(0, 8))), /dropped/],
    ];
    for (const [handle, expected] of cases) {
      const client = await connect(t, [], { endpoints: [await serve(t, handle)] });
      assert.match((await failure(client.get("k", "a"), { reason: "UNREACHABLE" })).message, expected);
    }
    const client = await connect(t, [], { endpoints: [await listen(t, createHttp1Server())] });
    await failure(client.get("k", "a"), { reason: "UNREACHABLE" });
  });

  test("discovery continues after a proxy has ended the connection for new calls", async (t) => {
    let fetches = 0;
    const url = await serve(t, (stream, path) => {
      if (path?.endsWith("/Pipe")) return (stream.respond(GRPC), stream.write(HELLO));
      fetches += 1;
      stream.respond(GRPC, { waitForTrailers: true });
      stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" })).end(frame(Buffer.of()));
      return stream.session?.goaway();
    });
    await connect(t, [], { endpoints: [url], discover: true, discoverEveryMs: 50 });
    await eventually(() => assert.ok(fetches >= 3));
  });
});
