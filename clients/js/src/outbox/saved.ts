/** The records of pending sends. */

import { messageId, type Position } from "../numbering.js";
import type { Records } from "../stores/records.js";
import type { Terms } from "./transfer.js";

/** The stores on devices have sends under each of these prefixes. */
const PLAIN = "outbox.";
const WITH_TERMS = "outbox2.";
const POINTER = "pointer.";
const ALL = ["outbox", POINTER];

export interface Address {
  to: string;
  position: Position;
}

export interface SavedSend {
  key: string;
  /** Sorts the sends of all streams. It is a time in microseconds, as the first sequence of a stream is. */
  order: number;
  addresses: Address[];
  terms: Terms;
  data: Uint8Array;
}

type Header = Address & Terms & { order?: number; others?: Address[] };

export function keyOf(first: Address, { expiresAt, isQuiet, isShared, isPointer }: Terms): string {
  if (isPointer) return POINTER + messageId(first.position);
  return (expiresAt || isQuiet || isShared ? WITH_TERMS : PLAIN) + messageId(first.position);
}

export function save(records: Records, { key, order, addresses, terms, data }: SavedSend): Promise<void> {
  const [first, ...others] = addresses.map(({ to, position }) => ({ to, position }));
  return records.put(key, { ...first, ...terms, order, others }, data);
}

export async function savedKeys(records: Records): Promise<string[]> {
  return (await Promise.all(ALL.map((prefix) => records.keys(prefix)))).flat();
}

/** Returns the sends in the order of their calls. */
export async function load(records: Records): Promise<SavedSend[]> {
  const lists = await Promise.all(ALL.map((prefix) => records.list<Header>(prefix)));
  const saved = lists.flat().map(({ key, header, data }) => {
    const { to, position, order = position.sequence, others = [], ...terms } = header;
    return { key, order, addresses: [{ to, position }, ...others], terms, data };
  });
  return saved.sort((a, b) => a.order - b.order);
}
