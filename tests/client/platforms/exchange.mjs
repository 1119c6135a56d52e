// What each platform must be able to do: connect with a token, send a file to a group, and get TURN credentials.

import { connect, Identity } from "waystation-client";

export async function exchange(urls, token, wrap = (value) => value) {
  const [file, clients] = [new Uint8Array(700_000).fill(7), []];
  const start = (identity, onMessage) => clients.unshift(wrap(connect({ urls, identity, token, onMessage })));
  const [alice, ...others] = [0, 1, 2].map(() => wrap(Identity.generate()));
  const arrivals = others.map((identity) => new Promise((resolve) => start(identity, resolve)));
  start(alice);
  await clients[0].sendToMany(others.map(({ id }) => id), file, { signal: new AbortController().signal });
  const whole = (await Promise.all(arrivals)).filter(({ data }) => data.join() === file.join());
  const { iceServers } = await clients[0].turnCredentials();
  await Promise.all(clients.map((client) => client.close()));
  return `${whole.length} files, ${iceServers.length} TURN server`;
}
