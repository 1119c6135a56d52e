import { parseContents } from "./arguments.js";
import { sealChunk } from "./blob.js";
import { type Identity, parseIdentity } from "./identity.js";
import { messageId, Numbering } from "./numbering.js";
import type { Contents } from "./types.js";

const numberings = new WeakMap<Identity, Numbering>();

/**
 * Encrypts a message as one blob, for `POST /v1/mailboxes/ID` with `id` as the `Idempotency-Key`. To retry, post the
 * same `body` again: sealing again makes another message.
 */
export function seal(from: Identity, to: string, contents: Contents): { id: string; body: Uint8Array<ArrayBuffer> } {
  const recipient = parseIdentity(from).parseRecipient(to);
  const data = parseContents(contents);
  const numbering = numberings.get(from) ?? new Numbering();
  numberings.set(from, numbering);
  const chunk = { ...numbering.next(recipient), total: data.length, offset: 0, data };
  return { id: messageId(chunk), body: sealChunk(from, recipient, chunk) };
}
