/** Servers for the behaviour that a real node cannot be made to show. */

import { once } from "node:events";
import { WebSocket, WebSocketServer } from "ws";
import { decodeFrame, encodeFrame } from "../../dist/frame.js";
import { encodeRequest } from "../../dist/relay/protocol.js";

async function startServer(t, onConnection) {
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0 }).on("connection", onConnection);
  await once(server, "listening");
  t.after(() => server.close());
  return { url: `ws://127.0.0.1:${server.address().port}` };
}

export function startScripted(t, onFrame) {
  return startServer(t, (socket) => {
    socket.on("message", (frame) => {
      const { message_id: id, payload } = decodeFrame(frame).header;
      onFrame({ id, type: payload.type, payload, socket, reply: (answer) => socket.send(encodeRequest(id, answer)) });
    });
  });
}

/** A proxy through which the node offers only these features. */
export function startWithFeatures(t, node, features) {
  return startServer(t, (client) => {
    const [upstream, close] = [new WebSocket(node.url), () => client.terminate()];
    client.pause();
    client.on("message", (frame) => upstream.send(frame)).on("close", () => upstream.terminate());
    upstream.on("open", () => client.resume()).on("close", close).on("error", close);
    upstream.on("message", (frame) => {
      const { header, data } = decodeFrame(frame);
      header.payload.features &&= features;
      client.send(encodeFrame(header, data));
    });
  });
}

/** Drops each connection. Unlike a closed port, its port cannot be taken by another test. */
export function startDead(t) {
  return startScripted(t, ({ socket }) => socket.terminate());
}

/** Answers one blob with each of the refusals, and the later ones with `Stored`. */
export function startRefusing(t, refusals) {
  return startScripted(t, ({ id, type, reply }) => {
    if (type === "Handshake") return reply({ type: "HandshakeAck", features: ["answers", "raw"] });
    if (type === "Ping") return reply({ type: "Pong" });
    const refusal = refusals.shift();
    reply({ type: "Acknowledgment", message_id: id, status: refusal ? "Failed" : "Stored", ...refusal });
  });
}
