import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as pause } from "node:timers/promises";

/**
 * Starts a TCP proxy to a node. Each direction, `up` to the node and `down`, counts its `bytes`, is slowed to
 * `bytesPerMs`, waits for the promise `gate`, and loses everything while `drops` is set. A connection breaks after
 * `lifeBytes`. Given several nodes, the proxy is a balancer that takes them in turn.
 */
export async function startProxy(t, ...nodes) {
  const sockets = new Set();
  let connections = 0;
  const proxy = { up: { bytes: 0 }, down: { bytes: 0 }, cut: () => sockets.forEach((socket) => socket.destroy()) };

  function forward(from, to, direction) {
    sockets.add(from);
    from.setNoDelay();
    from.on("error", () => to.destroy());
    from.on("close", () => to.destroy());
    from.on("data", async (data) => {
      direction.bytes += data.length;
      if (from.bytesRead > direction.lifeBytes) return void from.destroy();
      from.pause();
      if (direction.gate) await direction.gate;
      if (direction.bytesPerMs) await pause(data.length / direction.bytesPerMs);
      if (!direction.drops) to.write(data);
      from.resume();
    });
  }

  const server = createServer((client) => {
    const upstream = connect(nodes[connections++ % nodes.length].port, "127.0.0.1");
    forward(client, upstream, proxy.up);
    forward(upstream, client, proxy.down);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    proxy.cut();
  });
  return Object.assign(proxy, { url: `ws://127.0.0.1:${server.address().port}` });
}
