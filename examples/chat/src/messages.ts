// A message is one line of JSON, followed by the bytes of its photo if it has one. The library encrypts all of it.

import type { Client, Message, PendingSend } from "waystation-client";

import { type Directory, GROUP } from "./directory";
import * as history from "./history";
import * as typing from "./typing";

const NEWLINE = 0x0a;

/** Until the relay has a copy, it waits in the library's outbox, also across reloads. */
export async function send(client: Client, directory: Directory, content: history.Content): Promise<void> {
  const { photo, ...header } = { ...content, time: Date.now() };
  const line = `${JSON.stringify(header)}\n`;
  const data = photo ? await new Blob([line, photo]).arrayBuffer() : line;
  const devices = directory.othersIn(content.chat).flatMap((user) => user.devices);
  typing.reset(content.chat);

  const position = client.outbox.length;
  const sending = client.sendToMany(devices, data, { wake: Boolean(preview(content)) });
  const queued = client.outbox.slice(position);
  const syncing = client.sendToMany(directory.myOtherDevices, data, { wake: false });

  // A copy that the library refuses at once never enters its outbox.
  const status = queued.length === devices.length ? "sending" : "failed";
  const copies = queued.map(({ id }) => id);
  await history.add({ ...header, photo, id: crypto.randomUUID(), author: directory.me, status, copies });
  for (const copy of queued) void track(copy);
  const failed = (await Promise.all([sending, syncing])).flat().find((copy) => copy.status === "failed");
  if (failed?.error) throw failed.error;
}

export async function track({ id, result }: PendingSend): Promise<void> {
  await history.settle(id, await result.then(() => true, () => false));
}

/** Saves a message, and returns its notification if it deserves one. If this throws, the library tries again later. */
export async function receive(directory: Directory, message: Message): Promise<{ title: string; body: string } | void> {
  // Every user of the relay can write to this mailbox, so the sender has to be checked.
  const author = await directory.ownerOf(message.from);
  const content = decode(message.data);
  if (!author || !content) return;
  const isMine = author === directory.me;
  // Nobody may write into this user's chat with somebody else.
  const chat = isMine || content.chat === GROUP ? content.chat : author;
  // Typing notices expire by design, and are numbered apart from the other messages.
  if (message.missing > 0 && content.kind !== "typing") {
    await history.warn(`${message.from} ${message.id} missing`, chat, `Some messages of ${author} have not arrived.`);
  }
  typing.heard({ chat, author, isTyping: content.kind === "typing" });

  const kind = history.KINDS.find((known) => known === content.kind);
  if (!kind) return;
  const entry = { ...content, kind, chat, author, id: `${message.from} ${message.id}` };
  await history.add({ ...entry, status: isMine ? "synced" : "received" });
  const body = preview(entry);
  if (body && !isMine) return { title: chat === GROUP ? `${author} to everyone` : author, body };
}

/** A browser may end a subscription whose pushes show nothing, so only messages with a preview wake a device. */
function preview({ kind, text }: history.Content): string | undefined {
  return { text, photo: "Photo", offer: "Video call", answer: "", hangup: "" }[kind];
}

/** Returns nothing for a malformed message. An error would have it retried, and hold up those behind it. */
function decode(data: Message["data"]) {
  try {
    const end = data.indexOf(NEWLINE) + 1;
    const line = new TextDecoder().decode(data.subarray(0, end));
    const { kind, chat, time, text = "", call = "" } = JSON.parse(line) as Record<string, string>;
    // The type is fixed, because a sender who could choose it could send a page with scripts.
    const photo = kind === "photo" ? new Blob([data.subarray(end)], { type: "image/jpeg" }) : undefined;
    return { kind, chat: String(chat), time: Number(time), text: String(text), call: String(call), photo };
  } catch {
    return;
  }
}
