// Typing notices. They wake nobody and expire, and are never saved. Any tab may get one, so it tells the others.

import type { Client } from "waystation-client";

import { HOME } from "./account";
import type { Directory } from "./directory";

const LIFETIME_MS = 10_000;
const REPEAT_MS = 3000;
const SHOW_MS = 2 * REPEAT_MS;
const CHANNEL = `${HOME}typing`;

export interface Notice {
  chat: string;
  author: string;
  isTyping: boolean;
}

const notices = new BroadcastChannel(CHANNEL);
const sentAt = new Map<string, number>();

export function announce(client: Client, directory: Directory, chat: string): void {
  if (performance.now() - (sentAt.get(chat) ?? -Infinity) < REPEAT_MS) return;
  sentAt.set(chat, performance.now());
  const devices = directory.devicesIn(chat);
  const options = { lifetimeMs: LIFETIME_MS, wake: false, onWaiting() {} };
  void client.sendToMany(devices, `${JSON.stringify({ kind: "typing", chat })}\n`, options);
}

/** A message ends the notice at its recipients, so the next keystroke needs a new one. */
export function reset(chat: string): void {
  sentAt.delete(chat);
}

export function heard(notice: Notice): void {
  notices.postMessage(notice);
}

/** Calls `listener` with all who are typing, after each change. */
export function watch(listener: (typists: Notice[]) => void): void {
  let typists: Notice[] = [];
  new BroadcastChannel(CHANNEL).onmessage = ({ data }: MessageEvent<Notice>) => {
    listener((typists = [...typists.filter(({ author }) => author !== data.author), ...(data.isTyping ? [data] : [])]));
    setTimeout(() => listener((typists = typists.filter((notice) => notice !== data))), SHOW_MS);
  };
}
