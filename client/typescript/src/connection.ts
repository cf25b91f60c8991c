// A gRPC connection, built directly on `node:http2`.
//
// The library grpc-js schedules its work with the global `setImmediate` and `process.nextTick`, so it stops under the fake
// timers of test frameworks. The protocol is defined in https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.

import { X509Certificate } from "node:crypto";
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import * as http2 from "node:http2";
import * as net from "node:net";
import { unescape } from "node:querystring";
import * as tls from "node:tls";

import { describe } from "./errors.js";
import { ignore, type Scope } from "./scope.js";

/** The largest request or reply. */
export const MESSAGE_BYTES_MAX = 4 << 20;
export const KEEPALIVE_INTERVAL_MS = 1000;
/** If a name has several addresses, each has this head start on the next, as in RFC 8305. */
const HEAD_START_MS = 250;
/** Each message follows a compression flag and its length. */
const PREFIX_BYTES = 5;

/** The gRPC status codes that the SDK produces or examines. */
export const Code = { OK: 0, UNIMPLEMENTED: 12, INTERNAL: 13, UNAVAILABLE: 14 } as const;

export type Metadata = Record<string, string>;

export interface Status {
  code: number;
  message: string;
  /** An encoded `google.rpc.Status`. */
  details?: Buffer;
}

export interface Listener {
  /** If this throws, the call ends. */
  message(data: Buffer): void;
  /** Runs once, after the last message. */
  ended(status: Status): void;
}

export interface Target {
  host: string;
  port: number;
  /** The URL's scheme, host and port. */
  origin: string;
}

export class Connection {
  readonly #calls = new Set<Call>();
  #cause = "the connection was closed";

  /** Connects within `attempt`, with TLS if there is a context. The connection closes when `lifetime` ends. */
  static async open(target: Target, context: tls.SecureContext | undefined, attempt: Scope, lifetime: Scope) {
    const tcp = await connectTcp(target, attempt);
    let session: http2.ClientHttp2Session | undefined = undefined;
    const socket = context ? startTls(tcp, target.host, context) : tcp;
    lifetime.onEnd(() => [session, socket].forEach((it) => it?.destroy()));
    if (context) await attempt.wait(once(socket, "secureConnect"));
    session = http2.connect(target.origin, {
      createConnection: () => socket,
      // The default of 64 KiB would cost a large reply many round trips.
      settings: { initialWindowSize: MESSAGE_BYTES_MAX, enablePush: false },
      // In megabytes. The pipe limits the requests in flight.
      maxSessionMemory: 2 ** 20,
    });
    const connection = new Connection(session, tcp);
    const closed = once(session, "close").then(() => Promise.reject(new Error(connection.#cause)));
    await attempt.wait(Promise.race([once(session, "remoteSettings"), closed]));
    session.setLocalWindowSize(MESSAGE_BYTES_MAX);
    connection.#keepAlive(lifetime).catch(ignore);
    return connection;
  }

  private constructor(
    private readonly session: http2.ClientHttp2Session,
    private readonly tcp: net.Socket,
  ) {
    session.on("error", (error) => (this.#cause = describe(error)));
    session.on("close", () => this.#calls.forEach((it) => it.cancel(this.#cause)));
  }

  /** The number of bytes that have arrived, including those of incomplete messages. */
  get bytesRead(): number {
    return this.tcp.bytesRead;
  }

  /** False after a server or a proxy has announced the end of the connection. Open calls can still continue. */
  get acceptsCalls(): boolean {
    return !this.session.closed && !this.session.destroyed;
  }

  /** Starts a call to a method, such as `Kv/Pipe`. Throws unless the connection accepts calls. */
  call(method: string, metadata: Metadata, listener: Listener): Call {
    const headers = { ":method": "POST", ":path": `/hansa.v1.${method}`, "content-type": "application/grpc" };
    const call = new Call(this.session.request({ ...headers, te: "trailers", ...metadata }), {
      message: listener.message,
      ended: (status) => {
        this.#calls.delete(call);
        listener.ended(status);
      },
    });
    this.#calls.add(call);
    return call;
  }

  /** The pings only make the node send bytes. They have no time limit, because they can wait behind a large value. */
  async #keepAlive(lifetime: Scope): Promise<void> {
    for (;;) {
      await lifetime.sleep(KEEPALIVE_INTERVAL_MS);
      await lifetime.wait(new Promise((resolve) => this.session.ping(resolve)));
    }
  }
}

export class Call {
  #hasEnded = false;
  #chunks: Buffer[] = [];
  #buffered = 0;
  /** The number of bytes that complete the next prefix or message. */
  #needed = PREFIX_BYTES;

  constructor(
    private readonly stream: http2.ClientHttp2Stream,
    private readonly listener: Listener,
  ) {
    let status: Status | undefined;
    stream.on("response", (headers) => {
      const [http = 0, type = ""] = [headers[":status"], headers["content-type"]];
      const early = parseStatus(headers);
      if (early) return this.#end(early);
      if (http === 200 && type.startsWith("application/grpc")) return;
      // A proxy without a working node answers with one of these codes.
      const code = http === 429 || http >= 500 ? Code.UNAVAILABLE : Code.UNIMPLEMENTED;
      this.#end({ code, message: `the reply is not gRPC, and has the HTTP status ${http}` });
    });
    stream.on("trailers", (headers: http2.IncomingHttpHeaders) => (status = parseStatus(headers)));
    stream.on("data", (chunk: Buffer) => {
      try {
        this.#receive(chunk);
      } catch (error) {
        this.#end({ code: Code.INTERNAL, message: `invalid reply: ${describe(error)}` });
      }
    });
    const end = (message: string) => this.#end(status ?? { code: Code.UNAVAILABLE, message });
    stream.on("error", (error) => end(describe(error)));
    for (const event of ["end", "close"]) stream.on(event, () => end("the connection was dropped"));
  }

  /** Calls `flushed` when the message has left the process, or cannot be sent. */
  write(message: Uint8Array, flushed: () => void = ignore): void {
    const frame = Buffer.allocUnsafe(PREFIX_BYTES + message.length);
    frame.writeUInt32BE(message.length, frame.writeUInt8(0));
    frame.set(message, PREFIX_BYTES);
    this.stream.write(frame, flushed);
  }

  /** Announces that no further message follows. */
  finish(): void {
    this.stream.end();
  }

  /** Does nothing if the call has ended. */
  cancel(message = "the call was cancelled"): void {
    this.#end({ code: Code.UNAVAILABLE, message });
  }

  #receive(chunk: Buffer): void {
    if (this.#hasEnded) return;
    this.#chunks.push(chunk);
    this.#buffered += chunk.length;
    if (this.#buffered < this.#needed) return;
    let data = Buffer.concat(this.#chunks);
    while (!this.#hasEnded) {
      const length = data.length < PREFIX_BYTES ? 0 : data.readUInt32BE(1);
      if (data[0] || length > MESSAGE_BYTES_MAX) throw new Error("a message is compressed or too large");
      this.#needed = PREFIX_BYTES + length;
      if (data.length < this.#needed) break;
      this.listener.message(data.subarray(PREFIX_BYTES, this.#needed));
      data = data.subarray(this.#needed);
    }
    [this.#chunks, this.#buffered] = [[data], data.length];
  }

  #end(status: Status): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.stream.close(http2.constants.NGHTTP2_CANCEL);
    this.listener.ended(status);
  }
}

function parseStatus(headers: http2.IncomingHttpHeaders): Status | undefined {
  const { "grpc-status": code, "grpc-message": message = "", "grpc-status-details-bin": details = "" } = headers;
  if (code === undefined) return undefined;
  return { code: Number(code), message: unescape(String(message)), details: Buffer.from(String(details), "base64") };
}

/** Returns the first socket that connects to an address of the host. Unlike Node.js, it does not abandon a slow address. */
async function connectTcp({ host, port }: Target, attempt: Scope): Promise<net.Socket> {
  const sockets: net.Socket[] = [];
  const tries: Promise<net.Socket>[] = [];
  let winner: net.Socket | undefined;
  try {
    for (const { address } of net.isIP(host) ? [{ address: host }] : await attempt.wait(lookup(host, { all: true }))) {
      const socket = net.connect({ host: address, port, noDelay: true }).on("error", ignore);
      sockets.push(socket);
      tries.push(once(socket, "connect").then(() => socket));
      if (await attempt.waitAtMost(HEAD_START_MS, Promise.any(tries).catch(ignore))) break;
    }
    const fail = ({ errors }: AggregateError) => Promise.reject(new Error(errors.map(describe).join(", ")));
    return (winner = await attempt.wait(Promise.any(tries).catch(fail)));
  } finally {
    for (const socket of sockets) if (socket !== winner) socket.destroy();
  }
}

function startTls(socket: net.Socket, host: string, secureContext: tls.SecureContext): tls.TLSSocket {
  const checkIp: typeof tls.checkServerIdentity = (_, { raw }) =>
    new X509Certificate(raw).checkIP(host) ? undefined : new Error(`the node's certificate is not valid for ${host}`);
  // TLS forbids an IP address as the server name.
  const identity = net.isIP(host) ? { checkServerIdentity: checkIp } : { servername: host };
  return tls.connect({ socket, secureContext, ALPNProtocols: ["h2"], ...identity }).on("error", ignore);
}
