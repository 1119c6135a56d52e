/** Calls the application for what has arrived whole: a message, an attachment, a receipt, or an unreadable blob. */

import { concatBytes } from "@noble/ciphers/utils.js";
import { parseContents } from "../arguments.js";
import type { Attachments, Opened } from "../attachments/attachments.js";
import { ID_BYTES } from "../attachments/format.js";
import { InvalidData, type Report, WaystationError } from "../errors.js";
import { messageId, wantsReceipt } from "../numbering.js";
import type { RefusedSenders } from "../refused-senders.js";
import type { Records } from "../stores/records.js";
import type { Message, Options, Unreadable } from "../types.js";
import type { Assembly } from "./assembly.js";
import type { Dispatcher } from "./dispatcher.js";
import { parseReceipt, type Receipts } from "./receipts.js";

/** The dispatcher's name for the senders who have not proven who they are. */
export const UNKNOWN_SENDER = "unreadable";
const MAX_DOWNLOADS = 3;

interface Decrypted {
  message: Message;
  plaintext: Uint8Array;
  file?: Opened;
  failedDownloads: number;
}

/** Is thrown for a message whose file cannot be had now. The message stays at the relay, and later ones pass it. */
export class FileLeft extends WaystationError {
  /** A handler that waits for a store goes on, and may still pass. */
  running?: Promise<unknown>;
}

/** Is thrown for a message that the application's cipher has failed on; see undecrypted.ts. */
export class NotDecrypted extends WaystationError {}

/** Handles a complete assembly, and is run again if it throws. It gets `Message.missing`. */
export type Job = (missing: number) => Promise<void>;

export class Handlers {
  constructor(
    private readonly options: Options,
    private readonly dispatcher: Dispatcher,
    private readonly records: Records,
    private readonly receipts: Receipts,
    private readonly refused: RefusedSenders,
    private readonly attachments: Attachments,
    private readonly report: Report,
  ) {}

  jobFor(assembly: Assembly): Job {
    const { from, isReceipt } = assembly.first;
    const timed = <T>(handler: () => T) => this.dispatcher.timed(from, handler);
    if (isReceipt) {
      const ids = parseReceipt(assembly.join());
      return async () => {
        for (; ids[0]; ids.shift()) await timed(() => this.options.onReceipt?.({ from, id: ids[0]! }));
      };
    }
    // Retries get the same message, because a cipher with state can decrypt it only once.
    let decrypted: Decrypted | undefined;
    return async (missing) => {
      const { message, file, plaintext } = (decrypted ??= await this.#decrypt(assembly, missing)) ?? {};
      if (!message) return this.decline(assembly);
      // This comes first, so that its failure does not repeat a handler that has passed.
      const confirms = wantsReceipt(assembly.first) && (await timed(() => this.options.allowsReceipt?.(message)));
      try {
        await timed(() => (file ? this.#handleFile(decrypted!, file) : this.options.onMessage?.(message)));
      } catch (cause) {
        // The cipher will have moved on by the next start.
        const needsCopy = cause instanceof FileLeft && this.options.cipher;
        if (needsCopy) await this.records.put(keyOf(assembly), {}, plaintext).catch(this.report);
        throw cause;
      }
      if (confirms) this.receipts.add(from, message.id);
    };
  }

  /** Deletes what was saved for a message that had been left at the relay. */
  async forget(assembly: Assembly): Promise<void> {
    if (assembly.first.isPointer && this.options.cipher) await this.records.delete(keyOf(assembly));
  }

  /** Releases the attachment, if there is one, of a message that the application does not get. */
  async decline({ first }: Assembly): Promise<void> {
    if (first.isPointer) await this.attachments.decline(first.from, first.data);
  }

  /** `sender` is given if the library's own encryption has proven it. */
  async unreadable(blob: Omit<Unreadable, "refuse">, blobId?: string, sender?: string): Promise<void> {
    const refuse = async (): Promise<void> => (blobId ? this.refused.refuse(blobId, sender) : undefined);
    if (!this.options.onUnreadable) return this.report(new WaystationError("unreadable", undefined, blob.cause));
    await this.dispatcher.timed(sender ?? UNKNOWN_SENDER, () => this.options.onUnreadable?.({ ...blob, refuse }));
  }

  /**
   * A file must not hold back its sender's messages for ever. The handler's error says little, because browsers replace
   * that of a stream, so this goes by what has become of the handler's downloads.
   */
  async #handleFile(decrypted: Decrypted, { attachment }: Opened): Promise<void> {
    const downloads = this.attachments.watch(attachment);
    const running = (async () => void (await this.options.onAttachment?.({ ...decrypted.message, attachment })))();
    const detail = `an attachment from ${decrypted.message.from}`;
    let obstacle: WaystationError | undefined;
    try {
      obstacle = await Promise.race([running, downloads.stuck.promise]);
    } catch (cause) {
      if (downloads.loss) {
        this.report(downloads.loss);
        return await attachment.release();
      }
      const isCancelled = downloads.isCancelled || (cause as Error | undefined)?.name === "AbortError";
      if (!downloads.hasBegun || (++decrypted.failedDownloads < MAX_DOWNLOADS && !isCancelled)) throw cause;
      throw new FileLeft("handler_failed", `${detail} stays at the relay until the next start`, cause);
    } finally {
      this.attachments.unwatch(attachment);
    }
    if (obstacle) throw Object.assign(new FileLeft(obstacle.reason, `later messages pass ${detail}`), { running });
  }

  async #decrypt(assembly: Assembly, missing: number): Promise<Decrypted | undefined> {
    const [{ from, sequence, isPointer }, { cipher }] = [assembly.first, this.options];
    const [saved] = isPointer && cipher ? await this.records.read(keyOf(assembly)) : [];
    let data = assembly.join();
    let plaintext: Uint8Array<ArrayBuffer> | undefined;
    let file: Opened | undefined;
    try {
      const clear = data.subarray(0, isPointer ? ID_BYTES : 0);
      const rest = data.subarray(clear.length);
      plaintext = cipher ? parseContents(saved?.data ?? (await cipher.decrypt(from, rest))) : rest;
      if (isPointer) file = this.attachments.open(from, concatBytes(clear, plaintext));
      data = file?.data ?? plaintext;
    } catch (cause) {
      if (plaintext && !(cause instanceof InvalidData)) throw cause;
      if (!plaintext && !this.options.onUnreadable) {
        throw new NotDecrypted("cipher_failed", `a message from ${from} stays at the relay: ${String(cause)}`, cause);
      }
      await this.unreadable({ claimedSender: from, data, cause }, assembly.waitingBlob, from);
      return undefined;
    }
    const text = (): string => new TextDecoder("utf-8", { ignoreBOM: true }).decode(data);
    const message = { id: messageId(assembly.first), from, sequence, missing, data, text };
    return { message, plaintext, file, failedDownloads: 0 };
  }
}

function keyOf({ first }: Assembly): string {
  return `decrypted.${first.from}.${messageId(first)}.`;
}
