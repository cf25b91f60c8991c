// The client's options.

/** A certificate directory, as `hansa certs create` writes it. The client reads it for each new connection. */
export interface Certs {
  /** The directory that contains `ca.crt`. */
  dir: string;
  /** Authenticates with the files `USER.crt` and `USER.key` in the directory. */
  user?: string | undefined;
}

export interface ClientOptions {
  /**
   * The nodes to connect to. A string is `URL` or `REGION=URL`, where a URL is `http://host:port` or `https://host:port`. Plain
   * `host:port` uses TLS if `certs` is set. A node in another region than stated is not used.
   */
  endpoints: readonly (string | { url: string; region?: string })[];
  /**
   * The home region. The client tries its endpoints first. Requests at level regional go only there. Without a home region,
   * they all go to the region of the first such request. `connect` warns if nodes answer, but none is in this region.
   */
  region?: string | undefined;
  /** Fails a call instead of sending it to another region. Requires `region`. */
  stayInRegion?: boolean | undefined;
  /** Also connects to the other nodes in the cluster's topology. With access control, this needs the `status` permission. */
  discover?: boolean | undefined;
  /** The interval between two topology requests if nothing changes. The default is 10000. */
  discoverEveryMs?: number | undefined;
  /** Required for `https` endpoints. */
  certs?: Certs | undefined;
  /** A bearer token, or a callback that returns the current token for each new connection. */
  token?: string | (() => string | Promise<string>) | undefined;
  /** A file that contains the token. The client reads it for each new connection. */
  tokenFile?: string | undefined;
  /** The deadline of calls that do not set their own, at most 60000. The default is 5000. */
  deadlineMs?: number | undefined;
  /** The time limit for one connection attempt, including the handshake. The default is 2000. */
  connectTimeoutMs?: number | undefined;
  /** The client closes a connection on which no byte arrives for this long after an HTTP/2 ping. The default is 2000. */
  keepaliveTimeoutMs?: number | undefined;
  /** Cancels `Client.connect`. It has no effect afterward. */
  signal?: AbortSignal | undefined;
}

/** The argument of `Client.connect`, in which `endpoints` can also be one comma-separated string. */
export interface ConnectOptions extends Omit<ClientOptions, "endpoints"> {
  endpoints: ClientOptions["endpoints"] | string;
}

/** The state of one endpoint. */
export interface EndpointInfo {
  url: string;
  /** As configured, or as reported by the node. */
  region: string | undefined;
  node: string | undefined;
  /** The round-trip time. It is measured at each handshake, and lowered by any faster reply. */
  roundTripMs: number | undefined;
  /** The last connection attempt failed, or the connection broke while the node was silent. */
  down: boolean;
  /** The node has missed a ping, a handshake or a hedged read, and has sent nothing since. */
  silent: boolean;
}
