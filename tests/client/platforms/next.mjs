// Serves the production build on loopback, and prints what its route answers.

import { once } from "node:events";
import { createServer } from "node:http";
import next from "next";

const app = next({ dev: false });
await app.prepare();
const server = createServer(app.getRequestHandler());
await once(server.listen(0, "127.0.0.1"), "listening");
const body = JSON.stringify(process.argv.slice(2));
const response = await fetch(`http://127.0.0.1:${server.address().port}/`, { method: "POST", body });
console.log(await response.text());
process.exit();
