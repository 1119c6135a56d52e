import WebSocket from "ws";
import { decodeFrame } from "../../dist/frame.js";

/** Returns a WebSocket class that counts its requests by type. It breaks in place of those that `breaksAt` picks. */
export function watchedSockets(breaksAt = () => false) {
  return class Watched extends WebSocket {
    static sent = {};

    send(frame) {
      const { payload } = decodeFrame(frame).header;
      Watched.sent[payload.type] = (Watched.sent[payload.type] ?? 0) + 1;
      if (breaksAt(payload)) this.terminate();
      else super.send(frame);
    }
  };
}
