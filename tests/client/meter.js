// The device whose traffic tests/performance/traffic.py counts, in Node or in a page. It waits for messages, and sends
// a reading of 20 bytes at an interval if it is given a backend.

import { connect, Identity } from "../../clients/js/dist/index.js";

const [url, backend, seconds] = globalThis.process?.argv.slice(2) ?? globalThis.location.hash.slice(1).split(",");
const client = connect({ urls: url, identity: Identity.generate(), onMessage() {} });

function report() {
  client.send(backend, new Uint8Array(20));
}

if (backend) {
  report();
  setInterval(report, 1000 * Number(seconds));
}
