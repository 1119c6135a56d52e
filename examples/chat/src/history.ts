// All chats, in IndexedDB. Any tab or the service worker may get a message, so pages show what they find here.

import { createStore, delMany, get, update, values } from "idb-keyval";

import { HOME } from "./account";

const MAX_ENTRIES = 5000;
const store = createStore(`${HOME}entries`, "entries");
const clock = createStore(`${HOME}clock`, "clock");
const changes = new BroadcastChannel(HOME);
/** All entries by their ids, once a page has loaded them. */
const entries = new Map<string, Entry>();
const listeners: ((entries: Entry[]) => void)[] = [];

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
  /** It ends with the author's UUID for the message. */
  id: string;
  /** The author's logical clock, by which all devices sort alike. A reply follows all that its author had seen. */
  position: number;
  /** This device's logical clock when it got the entry, which tells what is unread. */
  arrival?: number;
  time: number;
  author: string;
  /**
   * A `synced` entry was written on another device of this user, which alone knows whether it was sent. A `warning` is
   * from the application itself, and shows in every chat if its `chat` is empty.
   */
  status: "sending" | "sent" | "failed" | "received" | "synced" | "warning";
  /** The devices for which the library has taken a copy, and whether the server has confirmed that those are all. */
  addressed?: string[];
  isAddressed?: boolean;
  /** The ids of the copies that wait in the library's outbox for room in a mailbox. */
  copies?: string[];
  /** The number that the sending device has given to a message. */
  sequence?: number;
  /** The numbers of the messages that a warning misses. It ends when they have all arrived. */
  gap?: { from: string; first: number; count: number };
  /** A photo as the user has picked it, until it is shrunk. */
  original?: Blob;
  /** A photo that came inside its message, as older versions of the chat send it. */
  photo?: Blob;
  /** The photo or video of an attachment. */
  media?: Blob;
  /** The handle of an attachment that this device has not released yet. */
  handle?: string;
}

/** Returns whether the entry is new. A message comes again if a tab closes while sending or handling it. */
export async function add(entry: Omit<Entry, "position"> & { position?: number }): Promise<boolean> {
  const arrival = await tick(entry.position);
  const saved = await change(entry.id, (known) => known ?? { ...entry, position: entry.position ?? arrival, arrival });
  return saved.arrival === arrival;
}

/** The logical clock follows the time in microseconds, but never goes back, and passes each position that it sees. */
async function tick(seen = 0): Promise<number> {
  let now = 0;
  await update<number>("now", (last = 0) => (now = Math.max(last + 1, seen + 1, Date.now() * 1000)), clock);
  return now;
}

export function find(id: string): Promise<Entry | undefined> {
  return get<Entry>(id, store);
}

/** A message counts as sent only when the relay has its copy for every device. */
export async function amend(entry: Entry, news: (known: Entry) => Partial<Entry>): Promise<void> {
  await change(entry.id, (known = entry) => {
    const amended = { ...known, ...news(known) };
    const isSent = amended.status === "sending" && amended.isAddressed && !amended.copies?.length;
    return isSent ? { ...amended, status: "sent" } : amended;
  });
}

export async function warn(id: string, chat: string, text: string, more?: Partial<Entry>): Promise<void> {
  await add({ id, chat, kind: "text", text, time: Date.now(), author: "", status: "warning", ...more });
}

/** Saves the outcome of a copy that had to wait. */
export async function settle(copy: string, isStored: boolean, entry = waitingFor(copy)): Promise<void> {
  if (!entry) return;
  await amend(entry, ({ copies, status }) => {
    return { copies: copies?.filter((id) => id !== copy), status: isStored ? status : "failed" };
  });
}

function waitingFor(copy: string): Entry | undefined {
  return entries.values().find(({ copies }) => copies?.includes(copy));
}

/** Reads the history, and follows its changes. */
export async function load(): Promise<void> {
  // A backlog brings hundreds of changes a second, which are drawn together.
  let timer: ReturnType<typeof setTimeout> | undefined;
  new BroadcastChannel(HOME).onmessage = ({ data }: MessageEvent<Entry>) => {
    entries.set(data.id, data);
    timer ??= setTimeout(() => {
      timer = undefined;
      const all = latest();
      for (const listener of listeners) listener(all);
    }, 50);
  };
  for (const entry of await values<Entry>(store)) entries.set(entry.id, entries.get(entry.id) ?? entry);
}

/** Calls `listener` with all entries, now and after changes. */
export function watch(listener: (entries: Entry[]) => void): void {
  listeners.push(listener);
  listener(latest());
}

/** Returns the entries in their order, and deletes the oldest beyond the limit. */
function latest(): Entry[] {
  const uuidOf = ({ id }: Entry) => id.slice(id.lastIndexOf(" ") + 1);
  const sorted = [...entries.values()].sort((a, b) => a.position - b.position || (uuidOf(a) < uuidOf(b) ? -1 : 1));
  const oldest = sorted.splice(0, sorted.length - MAX_ENTRIES).map(({ id }) => id);
  for (const id of oldest) entries.delete(id);
  if (oldest.length > 0) void delMany(oldest, store);
  return sorted.filter(({ gap }) => !gap || !isFilled(gap, sorted));
}

function isFilled({ from, first, count }: NonNullable<Entry["gap"]>, all: Entry[]): boolean {
  const isInGap = (sequence = -1) => sequence >= first && sequence < first + count;
  return all.filter(({ id, sequence }) => isInGap(sequence) && id.startsWith(from)).length >= count;
}

async function change(id: string, edit: (entry?: Entry) => Entry): Promise<Entry> {
  let changed!: Entry;
  await update<Entry>(id, (entry) => (changed = edit(entry)), store);
  changes.postMessage(changed);
  return changed;
}
