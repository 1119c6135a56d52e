import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as pause } from "node:timers/promises";

const ONE_WAY_MS = 50;
const BYTES_PER_MS = 1250;
const PIECE_BYTES = 16_384;

/**
 * Starts a TCP proxy with a round trip of 100 ms and 10 Mbit/s each way, and counts the bytes `up` and `down`. Each
 * connection breaks after `lifeMs`, and loses what is in flight.
 */
export async function startLine(t, node, lifeMs) {
  const line = { up: 0, down: 0, connections: 0 };

  async function carry(from, to, direction) {
    // The TCP handshake takes a round trip too.
    let freeAt = performance.now() + 2 * ONE_WAY_MS;
    let written = Promise.resolve();
    for await (const data of from) {
      for (let at = 0; at < data.length && !to.destroyed; at += PIECE_BYTES) {
        const piece = data.subarray(at, at + PIECE_BYTES);
        freeAt = Math.max(freeAt, performance.now()) + piece.length / BYTES_PER_MS;
        const queuedMs = freeAt - performance.now();
        line[direction] += piece.length;
        written = Promise.all([written, pause(queuedMs + ONE_WAY_MS)]).then(() => to.write(piece));
        if (queuedMs > ONE_WAY_MS) await pause(queuedMs - ONE_WAY_MS);
      }
    }
    await written;
  }

  const server = createServer({ noDelay: true }, (client) => {
    line.connections++;
    const upstream = connect({ port: node.port, host: "127.0.0.1", noDelay: true });
    const cut = () => [client, upstream].forEach((socket) => socket.destroy());
    if (lifeMs) setTimeout(cut, lifeMs).unref();
    Promise.race([carry(client, upstream, "up"), carry(upstream, client, "down")]).then(cut, cut);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return Object.assign(line, { url: `ws://127.0.0.1:${server.address().port}` });
}
