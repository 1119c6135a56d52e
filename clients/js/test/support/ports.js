/** Free ports of loopback for programs that cannot take port 0. tests/harness/ports.py explains how they are chosen. */

import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:net";

const MAX_ATTEMPTS = 1000;

/** Returns a port that is free for TCP and UDP, and that no other call returns while this process runs. */
export async function freePort() {
  for (let attempt = 1; ; attempt++) {
    const port = randomInt(20000, 32000);
    try {
      await once(createSocket("udp4").unref().bind(port, "127.255.0.1"), "listening");
      await probe(createSocket("udp4").bind(port, "127.0.0.1"));
      await probe(createServer().listen(port, "127.0.0.1"));
      return port;
    } catch (error) {
      if (error.code !== "EADDRINUSE" || attempt === MAX_ATTEMPTS) throw error;
    }
  }
}

async function probe(socket) {
  try {
    await once(socket, "listening");
  } finally {
    await once(socket.close(), "close");
  }
}
