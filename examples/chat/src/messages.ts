// A message is one line of JSON, and so is the caption of an attachment. The library encrypts both.

import type { Attachment, Client, Message, PendingSend } from "waystation-client";

import { type Directory, GROUP } from "./directory";
import * as history from "./history";
import * as typing from "./typing";

const NEWLINE = 0x0a;
export const MAX_MEDIA_BYTES = 200_000_000;

type Incoming = Message & { attachment?: Attachment };
type Notice = { title: string; body: string };

/** Until the relay has a copy, it waits in the library's outbox, also across reloads. */
export async function send(client: Client, directory: Directory, content: history.Content): Promise<void> {
  const header = { ...content, time: Date.now() };
  const data = `${JSON.stringify(header)}\n`;
  const devices = directory.othersIn(content.chat).flatMap((user) => user.devices);
  typing.reset(content.chat);

  const position = client.outbox.length;
  const sending = client.sendToMany(devices, data, { wake: Boolean(preview(content)) });
  const queued = client.outbox.slice(position);
  const syncing = client.sendToMany(directory.myOtherDevices, data, { wake: false });

  // A copy that the library refuses at once never enters its outbox.
  const status = queued.length === devices.length ? "sending" : "failed";
  const copies = queued.map(({ id }) => id);
  await history.add({ ...header, id: crypto.randomUUID(), author: directory.me, status, copies });
  for (const copy of queued) void track(copy);
  const failed = (await Promise.all([sending, syncing])).flat().find((copy) => copy.status === "failed");
  if (failed?.error) throw failed.error;
}

export async function track({ id, result }: Pick<PendingSend, "id" | "result">): Promise<void> {
  await history.settle(id, await result.then(() => true, () => false));
}

/** Saves a message, and returns its notification if it deserves one. If this throws, the library tries again later. */
export async function receive(directory: Directory, message: Incoming): Promise<Notice | void> {
  const { attachment } = message;
  // Every user of the relay can write to this mailbox, so the sender has to be checked.
  const author = await directory.ownerOf(message.from);
  const content = decode(message.data);
  if (!author || !content) return attachment?.release();
  if (attachment && content.kind !== "photo" && content.kind !== "video") return attachment.release();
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
  const handle = attachment && attachment.size <= MAX_MEDIA_BYTES ? attachment.handle : undefined;
  const entry = { ...content, kind, chat, author, handle, id: `${message.from} ${content.id || message.id}` };
  await history.add({ ...entry, status: isMine ? "synced" : "received" });
  // The file is too large, or its sender has uploaded it again after a reload.
  if (attachment && (await history.find(entry.id))?.handle !== attachment.handle) await attachment.release();
  const body = preview(entry);
  if (body && !isMine) return { title: chat === GROUP ? `${author} to everyone` : author, body };
}

/** A browser may end a subscription whose pushes show nothing, so only messages with a preview wake a device. */
function preview({ kind, text }: history.Content): string | undefined {
  return { text, photo: "Photo", video: "Video", offer: "Video call", answer: "", hangup: "" }[kind];
}

/** Returns nothing for a malformed message. An error would have it retried, and hold up those behind it. */
function decode(data: Message["data"]) {
  try {
    const end = data.indexOf(NEWLINE) + 1;
    const line = new TextDecoder().decode(data.subarray(0, end));
    const { kind, chat, time, text = "", call = "", id = "" } = JSON.parse(line) as Record<string, string>;
    // Older versions of the chat append a photo. Its type is fixed, or a sender could send a page with scripts.
    const bytes = data.subarray(end);
    const photo = kind === "photo" && bytes.length > 0 ? new Blob([bytes], { type: "image/jpeg" }) : undefined;
    const texts = { id: String(id), chat: String(chat), text: String(text), call: String(call) };
    return { ...texts, kind, time: Number(time), photo };
  } catch {
    return;
  }
}
