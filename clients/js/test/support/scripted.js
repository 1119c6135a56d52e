/** Servers for the behaviour that a real node cannot be made to show. */

import { once } from "node:events";
import { WebSocketServer } from "ws";
import { decodeFrame } from "../../dist/frame.js";
import { encodeRequest } from "../../dist/relay/protocol.js";

export const WELCOME = { type: "HandshakeAck", features: ["answers", "raw", "to_keys"], store_id: "scripted" };

export async function startScripted(t, onFrame) {
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0 }).on("connection", (socket) => {
    socket.on("message", (frame) => {
      const { message_id: id, payload } = decodeFrame(frame).header;
      onFrame({ id, type: payload.type, payload, socket, reply: (answer) => socket.send(encodeRequest(id, answer)) });
    });
  });
  await once(server, "listening");
  t.after(() => server.close());
  return { url: `ws://127.0.0.1:${server.address().port}` };
}

/** Drops each connection. Unlike a closed port, its port cannot be taken by another test. */
export function startDead(t) {
  return startScripted(t, ({ socket }) => socket.terminate());
}

/** Answers one blob with each of the refusals, and the later ones with `Stored`. */
export function startRefusing(t, refusals) {
  return startScripted(t, ({ id, type, reply }) => {
    if (type === "Handshake") return reply(WELCOME);
    if (type === "Ping") return reply({ type: "Pong" });
    const refusal = refusals.shift();
    reply({ type: "Acknowledgment", message_id: id, status: refusal ? "Failed" : "Stored", ...refusal });
  });
}
