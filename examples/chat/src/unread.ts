// Tells which messages the user has not seen. For each chat, the browser remembers the arrival up to which all were.

import { HOME } from "./account";
import type { Entry } from "./history";

/** The entries that this tab has shown, while one that arrived before them is still unread. */
const seen = new Set<string>();

/** Returns the unread entries of a chat, in their order. */
export function unreadIn(chat: string, entries: Entry[]): Entry[] {
  return newsIn(chat, entries).filter(({ id }) => !seen.has(id));
}

/**
 * Counts the entries that are in view as read, and those that they have pushed up. An entry that was inserted above an
 * earlier arrival has never been at the end of the chat, so it is read only when it comes into view itself.
 */
export function markRead(chat: string, entries: Entry[], isInView: (entry: Entry) => boolean): void {
  const unread = new Set(unreadIn(chat, entries));
  if (unread.size === 0) return;
  let hasSeenLater = false;
  let firstArrivalBelow = Infinity;
  for (const entry of entries.filter((each) => each.chat === chat).reverse()) {
    const isShown = unread.has(entry) && isInView(entry);
    const wasPushedUp = unread.has(entry) && hasSeenLater && arrivalOf(entry) < firstArrivalBelow;
    if (isShown || wasPushedUp) seen.add(entry.id);
    hasSeenLater ||= isShown;
    firstArrivalBelow = Math.min(firstArrivalBelow, arrivalOf(entry));
  }
  for (const entry of newsIn(chat, entries).sort((a, b) => arrivalOf(a) - arrivalOf(b))) {
    if (!seen.delete(entry.id)) break;
    localStorage.setItem(keyOf(chat), String(arrivalOf(entry)));
  }
}

function newsIn(chat: string, entries: Entry[]): Entry[] {
  const read = Number(localStorage.getItem(keyOf(chat)));
  return entries.filter((entry) => entry.chat === chat && arrivalOf(entry) > read && isNews(entry));
}

/** The answer to a call and its end are not shown. */
function isNews({ kind, status }: Entry): boolean {
  return /received|warning/.test(status) && kind !== "answer" && kind !== "hangup";
}

function arrivalOf({ arrival = 0 }: Entry): number {
  return arrival;
}

function keyOf(chat: string): string {
  return `${HOME}read ${chat}`;
}
