/** The records of pending sends. */

import { messageId, type Position } from "../numbering.js";
import type { Records } from "../stores/records.js";
import type { Terms } from "./transfer.js";

/** Older versions of the library, which may share the store, read only the first. They would ignore the terms. */
const PLAIN = "outbox.";
const WITH_TERMS = "outbox2.";
const BOTH = "outbox";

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

export function keyOf(first: Address, { expiresAt, isQuiet, isShared }: Terms): string {
  return (expiresAt || isQuiet || isShared ? WITH_TERMS : PLAIN) + messageId(first.position);
}

export function save(records: Records, { key, order, addresses, terms, data }: SavedSend): Promise<void> {
  const [first, ...others] = addresses.map(({ to, position }) => ({ to, position }));
  return records.put(key, { ...first, ...terms, order, others }, data);
}

export function savedKeys(records: Records): Promise<string[]> {
  return records.keys(BOTH);
}

/** Returns the sends in the order of their calls. */
export async function load(records: Records): Promise<SavedSend[]> {
  const saved = (await records.list<Header>(BOTH)).map(({ key, header, data }) => {
    const { to, position, order = position.sequence, others = [], ...terms } = header;
    return { key, order, addresses: [{ to, position }, ...others], terms, data };
  });
  return saved.sort((a, b) => a.order - b.order);
}
