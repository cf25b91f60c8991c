// Endpoint addresses and credentials.

import { X509Certificate } from "node:crypto";
import { createReadStream } from "node:fs";
import { readFile } from "node:fs/promises";
import { isIP } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { createSecureContext, type SecureContext } from "node:tls";

import { wallClock } from "./clock.js";
import type { Certs, ConnectOptions } from "./config.js";
import { KEEPALIVE_INTERVAL_MS, type Metadata } from "./connection.js";
import { describe, invalid } from "./errors.js";
import { checkOptions } from "./options.js";

/** A wrong path must not fill the memory. */
const TOKEN_FILE_BYTES_MAX = 4096;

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
  readonly port: number;
  readonly origin: string;

  constructor(readonly url: string) {
    const parsed = URL.canParse(url) ? new URL(url) : undefined;
    if (!parsed || !["http:", "https:"].includes(parsed.protocol) || parsed.href !== `${parsed.origin}/`) {
      throw invalid(`\`${url}\` is not a valid endpoint: use http://host:port or https://host:port`, "endpoints");
    }
    this.isSecure = parsed.protocol === "https:";
    this.host = parsed.hostname.replace(/^\[|\]$/g, "");
    this.port = Number(parsed.port || (this.isSecure ? 443 : 80));
    this.origin = parsed.origin;
  }

  get isLoopback(): boolean {
    return ["localhost", "::1"].includes(this.host) || (isIP(this.host) === 4 && this.host.startsWith("127."));
  }
}

/** Holds the credentials. It loads them again for each connection, so they can be rotated. */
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
  async metadata(): Promise<Metadata> {
    if (this.#token === undefined) return {};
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
    return { authorization: `Bearer ${token}` };
  }

  /** Returns the certificates for a connection, or undefined if the address does not use TLS. */
  async secureContext(address: Address): Promise<SecureContext | undefined> {
    return address.isSecure && this.#certs ? readCerts(this.#certs) : undefined;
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
