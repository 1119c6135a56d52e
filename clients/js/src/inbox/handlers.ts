/** Calls the application for what has arrived whole: a message, a receipt, or a blob that cannot be opened. */

import { parseContents } from "../arguments.js";
import { type Report, WaystationError } from "../errors.js";
import { messageId, wantsReceipt } from "../numbering.js";
import type { RefusedSenders } from "../refused-senders.js";
import type { Message, Options, Unreadable, Verdict } from "../types.js";
import type { Assembly } from "./assembly.js";
import { parseReceipt, type Receipts } from "./receipts.js";

export class Handlers {
  constructor(
    private readonly options: Options,
    private readonly receipts: Receipts,
    private readonly refused: RefusedSenders,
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
    let message: Message | undefined;
    return async (missing) => {
      message ??= await this.#decrypt(assembly, missing);
      if (!message) return;
      // This comes first, so that its failure does not repeat a handler that has passed.
      const confirms = wantsReceipt(assembly.first) && (await this.options.allowsReceipt?.(message));
      await this.options.onMessage?.(message);
      if (confirms) this.receipts.add(from, message.id);
    };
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

  async #decrypt(assembly: Assembly, missing: number): Promise<Message | undefined> {
    const { from, sequence } = assembly.first;
    let data = assembly.join();
    try {
      if (this.options.cipher) data = parseContents(await this.options.cipher.decrypt(from, data));
    } catch (cause) {
      await this.unreadable({ claimedSender: from, data, cause }, assembly.waitingBlob, from);
      return undefined;
    }
    const text = (): string => new TextDecoder("utf-8", { ignoreBOM: true }).decode(data);
    return { id: messageId(assembly.first), from, sequence, missing, data, text };
  }
}
