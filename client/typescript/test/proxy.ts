// A TCP proxy that models a slow or dead link.

import { once } from "node:events";
import { connect, createServer, type AddressInfo, type Socket } from "node:net";
import type { TestContext } from "node:test";

const STEP_MS = 20;

export class Link {
  url = "";
  /** In each direction. With 0, the link drops nothing and delivers nothing. */
  bytesPerSecond = Infinity;
  connections = 0;

  static async start(t: TestContext, target: string): Promise<Link> {
    const [link, { protocol, hostname, port }] = [new Link(), new URL(target)];
    const server = createServer({ noDelay: true }, (client) => {
      link.connections += 1;
      const node = connect({ host: hostname, port: Number(port), noDelay: true });
      link.#forward(client, node);
      link.#forward(node, client);
      t.after(() => client.destroy());
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close());
    link.url = `${protocol}//127.0.0.1:${(server.address() as AddressInfo).port}`;
    return link;
  }

  /** The queue has no limit, so a ping waits behind everything that was sent before it. */
  #forward(from: Socket, to: Socket): void {
    let queue = Buffer.alloc(0);
    const timer = setInterval(() => {
      const part = queue.subarray(0, (this.bytesPerSecond * STEP_MS) / 1000);
      queue = queue.subarray(part.length);
      if (part.length > 0) to.write(part);
    }, STEP_MS);
    from.on("data", (data) => (queue = Buffer.concat([queue, data])));
    from.on("error", () => from.destroy());
    from.on("close", () => {
      clearInterval(timer);
      to.destroy();
    });
  }
}
