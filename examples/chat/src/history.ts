// All chats, in IndexedDB. Any tab or the service worker may get a message, so pages show what they find here.

import { createStore, delMany, get, update, values } from "idb-keyval";

import { HOME } from "./account";

const MAX_ENTRIES = 5000;
const store = createStore(`${HOME}entries`, "entries");
const changes = new BroadcastChannel(HOME);
let lastPosition = 0;

export const KINDS = ["text", "photo", "video", "offer", "answer", "hangup"] as const;

export interface Content {
  chat: string;
  kind: (typeof KINDS)[number];
  /** The user's words, or the session description of an offer or an answer. */
  text?: string;
  /** The id of the call to which an offer, an answer or a hangup belongs. */
  call?: string;
}

export interface Entry extends Content {
  id: string;
  /** Orders the entries as this device has handled them, which is the relay's order. Senders' clocks play no part. */
  position: number;
  time: number;
  author: string;
  /**
   * A `synced` entry was written on another device of this user, which alone knows whether it was sent. A `warning` is
   * from the application itself, and shows in every chat if its `chat` is empty.
   */
  status: "sending" | "sent" | "failed" | "received" | "synced" | "warning";
  /** The ids of the copies that the relay does not have yet. */
  copies?: string[];
  /** A photo that came inside its message, as older versions of the chat send it. */
  photo?: Blob;
  /** The photo or video of an attachment. */
  media?: Blob;
  /** The handle of an attachment that this device has not released yet. */
  handle?: string;
}

/** Ignores an id that it has already, because a message comes again if a tab closes while handling it. */
export function add(entry: Omit<Entry, "position">): Promise<void> {
  const position = (lastPosition = Math.max(lastPosition + 1, Date.now() * 1000));
  return change(entry.id, (known) => known ?? { ...entry, position });
}

export function find(id: string): Promise<Entry | undefined> {
  return get<Entry>(id, store);
}

export function amend(entry: Entry, news: Partial<Entry>): Promise<void> {
  return change(entry.id, (known = entry) => ({ ...known, ...news }));
}

export function warn(id: string, chat: string, text: string): Promise<void> {
  return add({ id, chat, kind: "text", text, time: Date.now(), author: "", status: "warning" });
}

/** A message counts as sent only when the relay has its copy for every device. */
export async function settle(copy: string, isStored: boolean): Promise<void> {
  const found = (await values<Entry>(store)).find(({ copies }) => copies?.includes(copy));
  if (!found) return;
  await change(found.id, (entry = found) => {
    if (entry.status !== "sending") return entry;
    const copies = entry.copies!.filter((id) => id !== copy);
    return { ...entry, copies, status: !isStored ? "failed" : copies.length > 0 ? "sending" : "sent" };
  });
}

/** Calls `listener` with all entries, now and after changes. It also deletes the oldest beyond the limit. */
export async function watch(listener: (entries: Entry[]) => void): Promise<void> {
  const entries = new Map<string, Entry>();
  let timer: ReturnType<typeof setTimeout> | undefined;

  function show(): void {
    timer = undefined;
    const sorted = [...entries.values()].sort((a, b) => a.position - b.position);
    const oldest = sorted.splice(0, sorted.length - MAX_ENTRIES).map(({ id }) => id);
    for (const id of oldest) entries.delete(id);
    if (oldest.length > 0) void delMany(oldest, store);
    listener(sorted);
  }

  // A backlog brings hundreds of changes a second, which are drawn together.
  let isLoaded = false;
  new BroadcastChannel(HOME).onmessage = ({ data }: MessageEvent<Entry>) => {
    entries.set(data.id, data);
    if (isLoaded) timer ??= setTimeout(show, 50);
  };
  for (const entry of await values<Entry>(store)) entries.set(entry.id, entries.get(entry.id) ?? entry);
  isLoaded = true;
  show();
}

async function change(id: string, edit: (entry?: Entry) => Entry): Promise<void> {
  let changed: Entry | undefined;
  await update<Entry>(id, (entry) => (changed = edit(entry)), store);
  changes.postMessage(changed);
}
