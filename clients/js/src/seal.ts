import { parseContents, parseRecipient } from "./arguments.js";
import { sealChunk } from "./blob.js";
import { type Identity, parseIdentity } from "./identity.js";
import { messageId, Numbering } from "./numbering.js";
import type { Contents, Sealed } from "./types.js";

const numberings = new WeakMap<Identity, Numbering>();

/** Encrypts a message as one blob for a post. To retry, post the same `body`: sealing again makes another message. */
export function seal(from: Identity, to: string, contents: Contents): Sealed {
  parseIdentity(from);
  const recipient = parseRecipient(to);
  const data = parseContents(contents);
  const numbering = numberings.get(from) ?? new Numbering();
  numberings.set(from, numbering);
  const chunk = { ...numbering.next(recipient), total: data.length, offset: 0, data };
  const path = `/v1/mailboxes/${recipient}?to_key=true&sender_id=${from.id}`;
  return { id: messageId(chunk), path, body: sealChunk(from, recipient, chunk) };
}
