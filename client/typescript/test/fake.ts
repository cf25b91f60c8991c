// A node whose replies the test controls.

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { promisify } from "node:util";

import { create, fromBinary, toBinary, type MessageInitShape } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { Client, type ClientOptions } from "hansa-client";

import { TopologyReplySchema } from "../src/generated/hansa/v1/admin_pb.js";
import * as pb from "../src/generated/hansa/v1/kv_pb.js";
import { eventually, PATIENT } from "./support.js";

type Reply = NonNullable<MessageInitShape<typeof pb.PipeReplySchema>["body"]>;
type Stream = grpc.ServerDuplexStream<Buffer, Uint8Array>;

export const HLC = (1n << 62n) + 1n;

export class Request {
  isCancelled = false;

  constructor(
    readonly body: Exclude<pb.PipeRequest["body"], { case: undefined }>,
    readonly id: bigint,
    private readonly node: FakeNode,
    readonly stream: Stream,
  ) {}

  get requestId(): pb.RequestId | undefined {
    return this.body.value.options?.requestId;
  }

  succeed(fields: object = {}, header: object = {}): void {
    const receipt = { servedBy: this.node.hello.node, servedIn: this.node.hello.region };
    const value = { header: { receipt, serverHlc: HLC, ...header }, ...fields };
    send(this.stream, this.id, { case: this.body.case, value } as Reply);
  }

  reject(reason: string, fields: Partial<Omit<pb.Error, "$typeName">> = {}): void {
    const value = { code: grpc.status.UNAVAILABLE, reason, applied: pb.Applied.NO, serverHlc: HLC, ...fields };
    send(this.stream, this.id, { case: "error", value });
  }

  /** Ends the stream without a reply. */
  break(metadata = new grpc.Metadata()): void {
    this.stream.emit("error", { code: grpc.status.UNAVAILABLE, details: "broken by the test", metadata });
  }
}

export class FakeNode {
  url = "";
  readonly hello: pb.Hello;
  readonly requests: Request[] = [];
  topology: MessageInitShape<typeof TopologyReplySchema> = {};
  /** Handles each request. A request that it does not answer stays open. */
  handle: (request: Request) => void = (it) => it.succeed();
  answersPings = true;
  /** Answers each `get` with an absent row, and neither records nor handles it. */
  answersReads = false;
  /** Ends the stream that receives the next ping, as a node does that has given up on a silent client. */
  breaksAtPing = false;
  readonly streams: Stream[] = [];
  pings = 0;
  handshakeMs = 0;
  readonly #server = new grpc.Server();

  /** The node's region is its name without the last number. */
  static async start(name: string, identity?: grpc.KeyCertPair, host = "127.0.0.1"): Promise<FakeNode> {
    const node = new FakeNode(name);
    const credentials = identity
      ? grpc.ServerCredentials.createSsl(null, [identity])
      : grpc.ServerCredentials.createInsecure();
    const port = await promisify(node.#server.bindAsync.bind(node.#server))(`${host}:0`, credentials);
    node.url = `${identity ? "https" : "http"}://${host}:${port}`;
    return node;
  }

  private constructor(node: string) {
    this.hello = create(pb.HelloSchema, {
      clusterId: "fake",
      node,
      region: node.replace(/-\d+$/, ""),
      epoch: 1n,
      serverHlc: HLC,
      version: "0.5.0",
      inFlightMax: 1024,
      waitingMax: 16,
    });
    const topology: grpc.handleUnaryCall<Buffer, Uint8Array> = (_, reply) =>
      reply(null, toBinary(TopologyReplySchema, create(TopologyReplySchema, this.topology)));
    this.#server.register("/hansa.v1.Admin/Topology", topology, copy, copy, "unary");
    this.#server.register("/hansa.v1.Kv/Pipe", (stream: Stream) => this.#serve(stream), copy, copy, "bidi");
  }

  /** Serves `Admin.ChangeKeyspaces`, which the node otherwise lacks. */
  onChangeKeyspaces(handle: (reply: grpc.sendUnaryData<Buffer>) => void): void {
    const serve: grpc.handleUnaryCall<Buffer, Buffer> = (_, reply) => handle(reply);
    this.#server.register("/hansa.v1.Admin/ChangeKeyspaces", serve, copy, copy, "unary");
  }

  stop(): void {
    this.#server.forceShutdown();
  }

  #serve(stream: Stream): void {
    this.streams.push(stream);
    setTimeout(() => send(stream, 0n, { case: "hello", value: this.hello }), this.handshakeMs);
    stream.on("data", (data: Buffer) => {
      const { id, body, ping, cancel } = fromBinary(pb.PipeRequestSchema, data);
      this.pings += Number(ping);
      if (ping && this.breaksAtPing) {
        this.breaksAtPing = false;
        return void stream.emit("error", { code: grpc.status.UNAVAILABLE, details: "closed by the test" });
      }
      if (ping && this.answersPings) send(stream, id, { case: "hello", value: this.hello });
      const cancelled = cancel && this.requests.find((it) => it.stream === stream && it.id === id);
      if (cancelled) cancelled.isCancelled = true;
      if (body.case === undefined) return;
      const request = new Request(body, id, this, stream);
      if (this.answersReads && body.case === "get") return request.succeed();
      this.requests.push(request);
      this.handle(request);
    });
  }
}

function copy(data: Uint8Array): Buffer {
  return Buffer.from(data);
}

function send(stream: Stream, id: bigint, body: Reply): void {
  stream.write(toBinary(pb.PipeReplySchema, create(pb.PipeReplySchema, { id, body })));
}

export const hang = () => {};

export async function startNode(t: TestContext, name: string): Promise<FakeNode> {
  const node = await FakeNode.start(name);
  t.after(() => node.stop());
  return node;
}

/** Returns a client at home in `east` that has connected to all its endpoints. */
export async function connect(
  t: TestContext,
  nodes: FakeNode[],
  options: Partial<ClientOptions> = {},
): Promise<Client> {
  const client = await Client.connect({ ...PATIENT, region: "east", endpoints: nodes.map((it) => it.url), ...options });
  t.after(() => client.close());
  await eventually(() => assert.ok(client.endpoints().every((it) => it.down || (it.node && !it.silent))));
  return client;
}

export async function oneNode(t: TestContext): Promise<[Client, FakeNode]> {
  const node = await startNode(t, "east-1");
  return [await connect(t, [node]), node];
}

/** Makes the nodes share a handler, so that the test does not depend on which of them the client ranks first. */
export function script(nodes: FakeNode[], ...steps: ((request: Request, node: FakeNode) => void)[]): Request[] {
  const requests: Request[] = [];
  for (const node of nodes) {
    node.handle = (request) => (steps[requests.push(request) - 1] ?? ((it) => it.succeed()))(request, node);
  }
  return requests;
}

export function received(node: FakeNode, index: number): Promise<Request> {
  return eventually(() => node.requests[index] ?? assert.fail(`no request ${index}`));
}
