import { randomBytes } from "node:crypto";
import { on, once } from "node:events";
import * as current from "waystation-client";
import WebSocket from "ws";
import { sealChunk } from "../../dist/blob.js";
import { firstHandshake, response } from "../../dist/relay/handshake.js";
import { encodeRequest, parseIncoming } from "../../dist/relay/protocol.js";
import { CLUSTER, startNode } from "./node.js";
import { until } from "./until.js";

/** Connects a client to one or more nodes, and records its messages, and the reasons of errors and reconnects. */
export function startUser(t, nodes, { library = current, identity = library.Identity.generate(), ...options } = {}) {
  const [messages, errors, reconnects] = [[], [], []];
  const client = library.connect({
    urls: [nodes].flat().map(({ url }) => url),
    identity,
    onMessage: (message) => messages.push(message),
    onError: ({ reason }) => errors.push(reason),
    onState: ({ status, reason }) => status === "connecting" && reason && reconnects.push(reason),
    ...options,
  });
  t.after(() => client.close());
  const received = (count) => until(() => messages.length >= count && messages);
  const texts = async (count) => (await received(count)).map((message) => message.text());
  return Object.assign(client, { identity, id: identity.id, messages, errors, reconnects, received, texts });
}

/** Like `startUser`, and its messages include those with attachments. */
export function startReader(t, nodes, options) {
  const user = startUser(t, nodes, { onAttachment: (message) => user.messages.push(message), ...options });
  return user;
}

/** Starts two nodes of one cluster. */
export async function startPair(t, settings = {}) {
  const first = await startNode(t, { ...CLUSTER, ...settings });
  return untilMet([first, await startNode(t, { ...CLUSTER, ...settings, RELAY_CLUSTER_SEEDS: first.gossip })]);
}

/** Resolves with two nodes when a client at either gets a complete backlog that has a blob of the other. */
export async function untilMet(nodes) {
  for (const [from, to] of [nodes, nodes.toReversed()]) {
    const identity = current.Identity.generate();
    await leave(from, identity, [identity, "The nodes know each other."]);
    await until(async () => {
      const options = { urls: to.url, identity, onMessage() {}, onError() {} };
      const { received, complete } = await current.fetchWaiting(options);
      if (received > 0 && !complete) await leave(from, identity, [identity, "Once more."]);
      return received > 0 && complete;
    });
  }
  return nodes;
}

/** Leaves messages for an absent device, in this order. Each is a sender and a text. */
export async function leave(node, identity, ...messages) {
  for (const [sender, text] of messages) await node.postSealed(current.seal(sender, identity.id, text));
}

/** Counts the blobs in a mailbox, without acknowledging them. */
export async function countBlobs(node, identity) {
  const socket = new WebSocket(node.url);
  await once(socket, "open");
  socket.send(encodeRequest("count", firstHandshake(identity)));
  let count = 0;
  for await (const [frame] of on(socket, "message")) {
    const { type, challenge } = parseIncoming(frame);
    if (challenge) socket.send(encodeRequest("count", response(identity, challenge)));
    if (type === "caughtUp") break;
    if (type === "delivery") count++;
  }
  socket.close();
  return count;
}

export function untilEmpty(node, identity) {
  return until(async () => (await countBlobs(node, identity)) === 0);
}

/** Returns a function that posts a range of `file` as a chunk of a new sender's message. */
export function chunkPoster(node, to, file, total = file.length, sender = current.Identity.generate()) {
  const header = { stream: randomBytes(16).toString("hex"), sequence: 1, total };
  return (offset, end) => node.post(to, sealChunk(sender, to, { ...header, offset, data: file.subarray(offset, end) }));
}

export function numbers(count) {
  return Array.from({ length: count }, (_, number) => String(number));
}
