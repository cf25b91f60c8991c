// Endpoint addresses, credentials and gRPC channels.

import { X509Certificate } from "node:crypto";
import { createReadStream } from "node:fs";
import { readFile } from "node:fs/promises";
import { isIP } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { createSecureContext, type SecureContext } from "node:tls";

import * as grpc from "@grpc/grpc-js";

import type { Certs, ClientOptions } from "./config.js";
import { describe, invalid } from "./errors.js";

/** The largest request or reply. */
export const MESSAGE_BYTES_MAX = 4 << 20;
/** A wrong path must not fill the memory. */
const TOKEN_FILE_BYTES_MAX = 4096;
const KEEPALIVE_INTERVAL_MS = 1000;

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

/** Creates channels. It loads the credentials again for each one, so they can be rotated. */
export class Dialer {
  readonly #certs: Certs | undefined;
  readonly #token: ClientOptions["token"];
  readonly #keepaliveTimeoutMs: number;

  constructor({ certs, token, tokenFile }: ClientOptions, keepaliveTimeoutMs: number) {
    if (token !== undefined && tokenFile !== undefined) {
      throw invalid("both `token` and `tokenFile` are set: use one of them", "token");
    }
    this.#certs = certs && { ...certs };
    this.#token = tokenFile === undefined ? token : () => readToken(tokenFile);
    this.#keepaliveTimeoutMs = keepaliveTimeoutMs;
  }

  /** Whether a new connection can have other credentials than the last one. */
  get isRenewable(): boolean {
    return typeof this.#token === "function" || this.#certs?.user !== undefined;
  }

  /** Parses a URL, and checks that the credentials suit it. */
  address(url: string): Address {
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
  async channel(address: Address): Promise<grpc.Client> {
    const options: grpc.ChannelOptions = {
      "grpc.use_local_subchannel_pool": 1,
      // Only the SDK knows which requests are safe to retry.
      "grpc.enable_retries": 0,
      "grpc.service_config_disable_resolution": 1,
      // A proxy from the environment would see a token that is meant for a loopback address.
      "grpc.enable_http_proxy": 0,
      "grpc.enable_channelz": 0,
      "grpc.keepalive_time_ms": KEEPALIVE_INTERVAL_MS,
      "grpc.keepalive_timeout_ms": this.#keepaliveTimeoutMs,
      "grpc.max_receive_message_length": MESSAGE_BYTES_MAX,
      // The default of 64 KiB would cost a large reply many round trips.
      "grpc-node.flow_control_window": MESSAGE_BYTES_MAX,
    };
    if (!address.isSecure || !this.#certs) {
      return new grpc.Client(address.target, grpc.credentials.createInsecure(), options);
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
    return new grpc.Client(address.target, grpc.credentials.createFromSecureContext(context, verify), options);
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
    if (Date.parse(validTo) < Date.now()) throw new Error(`${user}.crt expired on ${validTo}: renew it`);
    return createSecureContext({ ca, cert, key, minVersion: "TLSv1.3" });
  } catch (error) {
    throw invalid(`cannot use the certificates in ${dir}: ${describe(error)}`, "certs");
  }
}
