/** Calls the application for what has arrived whole: a message, an attachment, a receipt, or an unreadable blob. */

import { concatBytes } from "@noble/ciphers/utils.js";
import { parseContents } from "../arguments.js";
import type { Attachments, Opened } from "../attachments/attachments.js";
import { ID_BYTES } from "../attachments/format.js";
import { type Report, WaystationError } from "../errors.js";
import { messageId, wantsReceipt } from "../numbering.js";
import type { RefusedSenders } from "../refused-senders.js";
import type { Message, Options, Unreadable, Verdict } from "../types.js";
import type { Assembly } from "./assembly.js";
import { parseReceipt, type Receipts } from "./receipts.js";

interface Decrypted {
  message: Message;
  file?: Opened;
}

export class Handlers {
  constructor(
    private readonly options: Options,
    private readonly receipts: Receipts,
    private readonly refused: RefusedSenders,
    private readonly attachments: Attachments,
    private readonly report: Report,
  ) {}

  /** Returns the job that handles a complete assembly, and that is run again if it throws. */
  jobFor(assembly: Assembly): (missing: number) => Promise<void> {
    const { from, isReceipt } = assembly.first;
    if (isReceipt) {
      const ids = parseReceipt(assembly.join());
      return async () => {
        for (; ids[0]; ids.shift()) await this.options.onReceipt?.({ from, id: ids[0] });
      };
    }
    // Retries get the same message, because a cipher with state can decrypt it only once.
    let decrypted: Decrypted | undefined;
    return async (missing) => {
      decrypted ??= await this.#decrypt(assembly, missing);
      if (!decrypted) return this.decline(assembly);
      const { message, file } = decrypted;
      // This comes first, so that its failure does not repeat a handler that has passed.
      const confirms = wantsReceipt(assembly.first) && (await this.options.allowsReceipt?.(message));
      await (file ? this.#handleFile(message, file) : this.options.onMessage?.(message));
      if (confirms) this.receipts.add(from, message.id);
    };
  }

  /** Releases the attachment, if there is one, of a message that the application does not get. */
  async decline({ first }: Assembly): Promise<void> {
    if (first.isPointer) await this.attachments.decline(first.from, first.data);
  }

  /** `sender` is given if the library's own encryption has proven it. */
  async unreadable(blob: Omit<Unreadable, "refuse">, blobId?: string, sender?: string): Promise<void> {
    const refuse = async (): Promise<void> => (blobId ? this.refused.refuse(blobId, sender) : undefined);
    if (this.options.onUnreadable) await this.options.onUnreadable({ ...blob, refuse });
    else this.report(new WaystationError("unreadable", undefined, blob.cause));
  }

  /** A blocked sender's blobs are deleted, so no other value counts than the two that say so. */
  verdictOn(sender: string): Verdict {
    try {
      const verdict = this.options.isBlocked?.(sender);
      return verdict === "refuse" ? verdict : verdict === true;
    } catch (cause) {
      this.report(new WaystationError("handler_failed", undefined, cause));
      return false;
    }
  }

  /** No retry brings a lost file back, so it must not hold back its sender's messages for ever. */
  async #handleFile(message: Message, file: Opened): Promise<void> {
    try {
      await this.options.onAttachment?.({ ...message, attachment: file.attachment });
    } catch (cause) {
      if (!file.loss || (cause !== file.loss && (cause as Error | undefined)?.cause !== file.loss)) throw cause;
      this.report(file.loss);
      await file.attachment.release();
    }
  }

  async #decrypt(assembly: Assembly, missing: number): Promise<Decrypted | undefined> {
    const [{ from, sequence, isPointer }, { cipher }] = [assembly.first, this.options];
    let data = assembly.join();
    let file: Opened | undefined;
    try {
      const clear = data.subarray(0, isPointer ? ID_BYTES : 0);
      const rest = data.subarray(clear.length);
      const plaintext = cipher ? parseContents(await cipher.decrypt(from, rest)) : rest;
      if (isPointer) file = this.attachments.open(from, concatBytes(clear, plaintext));
      data = file?.data ?? plaintext;
    } catch (cause) {
      await this.unreadable({ claimedSender: from, data, cause }, assembly.waitingBlob, from);
      return undefined;
    }
    const text = (): string => new TextDecoder("utf-8", { ignoreBOM: true }).decode(data);
    return { message: { id: messageId(assembly.first), from, sequence, missing, data, text }, file };
  }
}
