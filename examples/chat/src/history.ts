// All chats, in IndexedDB. Any tab or the service worker may get a message, so pages show what they find here.

import { createStore, get, update } from "idb-keyval";

import { HOME } from "./account";

const MAX_ENTRIES = 500;
const store = createStore(`${HOME}history`, "history");
const changes = new BroadcastChannel(HOME);

export const KINDS = ["text", "photo", "offer", "answer", "hangup"] as const;

export interface Content {
  chat: string;
  kind: (typeof KINDS)[number];
  /** The user's words, or the session description of an offer or an answer. */
  text?: string;
  photo?: Blob;
  /** The id of the call to which an offer, an answer or a hangup belongs. */
  call?: string;
}

export interface Entry extends Content {
  id: string;
  time: number;
  author: string;
  /** A `synced` entry was written on another device of this user, which alone knows whether it was sent. */
  status: "sending" | "sent" | "failed" | "received" | "synced";
  /** The ids of the copies that the relay does not have yet. */
  copies?: string[];
}

/** Ignores an id that it has already, because a message comes again if a tab closes while handling it. */
export function add(entry: Entry): Promise<void> {
  return change((entries) => (entries.some(({ id }) => id === entry.id) ? entries : [...entries, entry]));
}

/** A message counts as sent only when the relay has its copy for every device. */
export function settle(copy: string, isStored: boolean): Promise<void> {
  return change((entries) => entries.map((entry) => {
    if (entry.status !== "sending" || !entry.copies?.includes(copy)) return entry;
    const copies = entry.copies.filter((id) => id !== copy);
    return { ...entry, copies, status: !isStored ? "failed" : copies.length > 0 ? "sending" : "sent" };
  }));
}

/** Calls `listener` with all entries, now and after each change. */
export async function watch(listener: (entries: Entry[]) => void): Promise<void> {
  const load = async () => listener((await get<Entry[]>("entries", store)) ?? []);
  new BroadcastChannel(HOME).onmessage = load;
  await load();
}

async function change(edit: (entries: Entry[]) => Entry[]): Promise<void> {
  await update<Entry[]>("entries", (entries = []) => edit(entries).slice(-MAX_ENTRIES), store);
  changes.postMessage("changed");
}
