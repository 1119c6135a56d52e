// A message is one line of JSON, and so is the caption of an attachment. The library encrypts both.

import type { Attachment, Message } from "waystation-client";

import { type Directory, GROUP } from "./directory";
import * as history from "./history";
import * as typing from "./typing";

const NEWLINE = 0x0a;
const MAX_MEDIA_BYTES = 200_000_000;
/** Far beyond any clock, and far enough below the largest exact number that later positions can still count on. */
const MAX_POSITION = 2 ** 52;

type Incoming = Message & { attachment?: Attachment };
type Notice = { title: string; body: string };
export type Draft = history.Content & Partial<Pick<history.Entry, "id" | "status" | "media" | "original">>;

/** Puts a message into the history, from which outgoing.ts sends it. */
export async function write(author: string, draft: Draft): Promise<void> {
  const file = draft.media ?? draft.original;
  if (file && file.size > MAX_MEDIA_BYTES) {
    throw new Error(`A ${draft.kind} may have at most ${MAX_MEDIA_BYTES / 1e6} MB.`);
  }
  typing.reset(draft.chat);
  await history.add({ id: crypto.randomUUID(), status: "sending", ...draft, time: Date.now(), author });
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
    const id = `${message.from} ${message.id} missing`;
    const position = content.position && content.position - 1;
    const gap = { from: message.from, first: message.sequence - message.missing, count: message.missing };
    await history.warn(id, chat, `Some messages of ${author} have not arrived.`, { position, gap });
  }
  typing.heard({ chat, author, isTyping: content.kind === "typing" });

  const kind = history.KINDS.find((known) => known === content.kind);
  if (!kind) return;
  const handle = attachment && attachment.size <= MAX_MEDIA_BYTES ? attachment.handle : undefined;
  const entry = { ...content, kind, chat, author, handle, id: `${message.from} ${content.id || message.id}` };
  const isNew = await history.add({ ...entry, sequence: message.sequence, status: isMine ? "synced" : "received" });
  // The file is too large, or its sender has uploaded it again after a reload.
  if (attachment && (await history.find(entry.id))?.handle !== attachment.handle) await attachment.release();
  const body = preview(entry);
  if (body && isNew && !isMine) return { title: chat === GROUP ? `${author} to everyone` : author, body };
}

/** A browser may end a subscription whose pushes show nothing, so only messages with a preview wake a device. */
export function preview({ kind, text }: history.Content): string | undefined {
  return { text, photo: "Photo", video: "Video", offer: "Video call", answer: "", hangup: "" }[kind];
}

/** Returns nothing for a malformed message. An error would have it retried, and hold up those behind it. */
function decode(data: Message["data"]) {
  try {
    const end = data.indexOf(NEWLINE) + 1;
    const line = new TextDecoder().decode(data.subarray(0, end));
    const { kind, chat, time, position, text = "", call = "", id = "" } = JSON.parse(line) as Record<string, string>;
    // Older versions of the chat append a photo. Its type is fixed, or a sender could send a page with scripts.
    const bytes = data.subarray(end);
    const photo = kind === "photo" && bytes.length > 0 ? new Blob([bytes], { type: "image/jpeg" }) : undefined;
    const texts = { id: String(id), chat: String(chat), text: String(text), call: String(call) };
    // A message without a usable position is placed when it arrives.
    const isPlaced = Number(position) > 0 && Number(position) < MAX_POSITION;
    return { ...texts, kind, time: Number(time), position: isPlaced ? Number(position) : undefined, photo };
  } catch {
    return;
  }
}
