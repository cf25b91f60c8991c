// Endpoint addresses, credentials and gRPC channels.

import { X509Certificate } from "node:crypto";
import { createReadStream } from "node:fs";
import { readFile } from "node:fs/promises";
import { isIP, type Socket } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { createSecureContext, type SecureContext } from "node:tls";

import * as grpc from "@grpc/grpc-js";

import { wallClock } from "./clock.js";
import type { Certs, ConnectOptions } from "./config.js";
import { describe, invalid } from "./errors.js";
import { checkOptions } from "./options.js";

/** The largest request or reply. */
export const MESSAGE_BYTES_MAX = 4 << 20;
/** A wrong path must not fill the memory. */
const TOKEN_FILE_BYTES_MAX = 4096;
const KEEPALIVE_INTERVAL_MS = 1000;
/** The longest delay of a timer. */
const NEVER_MS = 2 ** 31 - 1;

/** Accepts objects, and strings that list `URL` or `REGION=URL` with commas. */
export function parseEndpoints(endpoints: ConnectOptions["endpoints"]): { url: string; region?: string }[] {
  const items: ConnectOptions["endpoints"] = Array.isArray(endpoints)
    ? endpoints
    : typeof endpoints === "string"
      ? [endpoints]
      : [];
  const parsed = items.flatMap((item) => {
    if (typeof item !== "string") {
      checkOptions("an endpoint", item);
      return [item];
    }
    const parts = item.split(",").map((it) => it.trim());
    return parts.filter(Boolean).map((part) => {
      const [, region, url = part] = /^([^=:/]+?)\s*=\s*(.*)$/.exec(part) ?? [];
      return { url, region };
    });
  });
  if (parsed.length > 0) return parsed;
  throw invalid(
    "the client has no endpoints: pass at least one URL, in an array or a comma-separated string",
    "endpoints",
  );
}

export class Address {
  readonly host: string;
  readonly isSecure: boolean;
  readonly target: string;

  constructor(readonly url: string) {
    const parsed = URL.canParse(url) ? new URL(url) : undefined;
    if (!parsed || !["http:", "https:"].includes(parsed.protocol) || parsed.href !== `${parsed.origin}/`) {
      throw invalid(`\`${url}\` is not a valid endpoint: use http://host:port or https://host:port`, "endpoints");
    }
    this.isSecure = parsed.protocol === "https:";
    this.host = parsed.hostname.replace(/^\[|\]$/g, "");
    this.target = `dns:${parsed.hostname}:${parsed.port || (this.isSecure ? 443 : 80)}`;
  }

  get isLoopback(): boolean {
    return ["localhost", "::1"].includes(this.host) || (isIP(this.host) === 4 && this.host.startsWith("127."));
  }
}

/** A gRPC channel with a connection of its own. */
export interface Connection {
  channel: grpc.Client;
  /** The number of bytes that have arrived, including those of incomplete messages. */
  bytesRead(): number;
  /** Closes the socket without waiting for the node. */
  destroy(): void;
}

/** grpc-js reports only whole messages. Its credentials are the one place where it hands out the socket. */
class ObservingCredentials extends grpc.ChannelCredentials {
  /** If a name has several addresses, the channel may connect to more than one before it chooses. */
  readonly #sockets: { tcp: Socket; outer: Socket }[] = [];

  constructor(private readonly inner: grpc.ChannelCredentials) {
    super();
  }

  _isSecure(): boolean {
    return this.inner._isSecure();
  }

  _equals(other: grpc.ChannelCredentials): boolean {
    return other === this;
  }

  _createSecureConnector(
    ...args: Parameters<grpc.ChannelCredentials["_createSecureConnector"]>
  ): grpc.experimental.SecureConnector {
    const connector = this.inner._createSecureConnector(...args);
    return {
      connect: async (tcp) => {
        const result = await connector.connect(tcp);
        this.#sockets.push({ tcp, outer: result.socket });
        return result;
      },
      waitForReady: () => connector.waitForReady(),
      getCallCredentials: () => connector.getCallCredentials(),
      destroy: () => connector.destroy(),
    };
  }

  bytesRead(): number {
    return this.#sockets.reduce((sum, it) => sum + it.tcp.bytesRead, 0);
  }

  destroy(): void {
    for (const { outer } of this.#sockets) outer.destroy();
  }
}

function createConnection(target: string, inner: grpc.ChannelCredentials, options: grpc.ChannelOptions): Connection {
  const credentials = new ObservingCredentials(inner);
  return {
    channel: new grpc.Client(target, credentials, options),
    bytesRead: () => credentials.bytesRead(),
    destroy: () => credentials.destroy(),
  };
}

/** Creates channels. It loads the credentials again for each one, so they can be rotated. */
export class Dialer {
  readonly #certs: Certs | undefined;
  readonly #token: ConnectOptions["token"];
  /** A connection on which no byte arrives for this long is dead. */
  readonly deadAfterMs: number;

  constructor({ certs, token, tokenFile }: ConnectOptions, keepaliveTimeoutMs: number) {
    if (token !== undefined && tokenFile !== undefined) {
      throw invalid("both `token` and `tokenFile` are set: use one of them", "token");
    }
    if (certs) checkOptions("`certs`", certs);
    this.#certs = certs && { ...certs };
    this.#token = tokenFile === undefined ? token : () => readToken(tokenFile);
    this.deadAfterMs = KEEPALIVE_INTERVAL_MS + keepaliveTimeoutMs;
  }

  /** Whether a new connection can have other credentials than the last one. */
  get isRenewable(): boolean {
    return typeof this.#token === "function" || this.#certs?.user !== undefined;
  }

  /** Parses a URL or `host:port`, and checks that the credentials suit it. */
  address(text: string): Address {
    const url = /^[^/]+:\d+\/?$/.test(text) ? `${this.#certs ? "https" : "http"}://${text}` : text;
    const address = new Address(url);
    if (address.isSecure && !this.#certs) {
      throw invalid(`\`${url}\` uses TLS, but no certificates are configured: set \`certs\``, "certs");
    }
    if (!address.isSecure && this.#token !== undefined && !address.isLoopback) {
      throw invalid(`cannot send the token to \`${url}\` in plain text: use https and set \`certs\``, "endpoints");
    }
    return address;
  }

  /** Loads the credentials once. Otherwise a wrong file would look like an unreachable cluster. */
  async check(): Promise<void> {
    if (this.#certs) await readCerts(this.#certs);
    await this.metadata();
  }

  /** Returns the headers that carry the current token. */
  async metadata(): Promise<grpc.Metadata> {
    const metadata = new grpc.Metadata();
    if (this.#token === undefined) return metadata;
    let loaded: unknown;
    try {
      loaded = typeof this.#token === "function" ? await this.#token() : this.#token;
    } catch (error) {
      throw invalid(`cannot load the token: ${describe(error)}`, "token");
    }
    // Editors add byte order marks and line breaks, and `trim` removes both.
    const token = typeof loaded === "string" ? loaded.trim() : "";
    if (!/^[!-~]+$/.test(token)) {
      throw invalid("invalid token: pass it exactly as `hansa access token` printed it", "token");
    }
    metadata.set("authorization", `Bearer ${token}`);
    return metadata;
  }

  /** Returns a channel that has its own connection and has not connected yet. */
  async connection(address: Address): Promise<Connection> {
    const options: grpc.ChannelOptions = {
      "grpc.use_local_subchannel_pool": 1,
      // Only the SDK knows which requests are safe to retry.
      "grpc.enable_retries": 0,
      "grpc.service_config_disable_resolution": 1,
      // A proxy from the environment would see a token that is meant for a loopback address.
      "grpc.enable_http_proxy": 0,
      "grpc.enable_channelz": 0,
      "grpc.keepalive_time_ms": KEEPALIVE_INTERVAL_MS,
      // The pings only make the node send bytes. grpc-js would close a connection whose ping waits behind a large value.
      "grpc.keepalive_timeout_ms": NEVER_MS,
      "grpc.max_receive_message_length": MESSAGE_BYTES_MAX,
      // The default of 64 KiB would cost a large reply many round trips.
      "grpc-node.flow_control_window": MESSAGE_BYTES_MAX,
    };
    if (!address.isSecure || !this.#certs) {
      return createConnection(address.target, grpc.credentials.createInsecure(), options);
    }
    const verify: grpc.VerifyOptions = {};
    if (isIP(address.host)) {
      // grpc-js would send the IP address as the TLS server name, which TLS forbids and Node.js warns about. Nodes ignore the
      // name, so send a placeholder and check the certificate against the address.
      options["grpc.ssl_target_name_override"] = "hansa.invalid";
      verify.checkServerIdentity = (_, certificate) =>
        new X509Certificate(certificate.raw).checkIP(address.host)
          ? undefined
          : new Error(`the node's certificate is not valid for ${address.host}`);
    }
    const context = await readCerts(this.#certs);
    return createConnection(address.target, grpc.credentials.createFromSecureContext(context, verify), options);
  }
}

async function readToken(path: string): Promise<string> {
  const data = await buffer(createReadStream(path, { end: TOKEN_FILE_BYTES_MAX }));
  if (data.length <= TOKEN_FILE_BYTES_MAX) return data.toString();
  throw new Error(`${path} has more than ${TOKEN_FILE_BYTES_MAX} bytes: check that the path is correct`);
}

async function readCerts({ dir, user }: Certs): Promise<SecureContext> {
  try {
    const ca = await readFile(join(dir, "ca.crt"));
    // A secure context accepts a file that contains no certificate.
    new X509Certificate(ca);
    if (user === undefined) return createSecureContext({ ca, minVersion: "TLSv1.3" });
    const [cert, key] = await Promise.all([readFile(join(dir, `${user}.crt`)), readFile(join(dir, `${user}.key`))]);
    // A node rejects an expired certificate after the client's side of the handshake, which looks like a broken connection.
    const { validTo } = new X509Certificate(cert);
    if (Date.parse(validTo) < wallClock.now()) throw new Error(`${user}.crt expired on ${validTo}: renew it`);
    return createSecureContext({ ca, cert, key, minVersion: "TLSv1.3" });
  } catch (error) {
    throw invalid(`cannot use the certificates in ${dir}: ${describe(error)}`, "certs");
  }
}
