// Photos and videos travel as attachments. The history says which transfers are due, so they outlast a reload, and
// the service worker can leave its downloads to the page.

import { type Client, WaystationError } from "waystation-client";

import { HOME } from "./account";
import type { Directory } from "./directory";
import * as history from "./history";
import { MAX_MEDIA_BYTES, track } from "./messages";
import { showError, showProgress } from "./view";

/** A device that was away may have hundreds of files to fetch. */
const MAX_TRANSFERS = 3;

export class Media {
  readonly #started = new Set<string>();
  readonly #running = { up: 0, down: 0 };
  #entries: history.Entry[] = [];

  constructor(private readonly client: Client, private readonly directory: Directory) {}

  async send(chat: string, kind: "photo" | "video", media: Blob): Promise<void> {
    if (media.size > MAX_MEDIA_BYTES) throw new Error(`A ${kind} may have at most ${MAX_MEDIA_BYTES / 1e6} MB.`);
    const entry = { id: crypto.randomUUID(), chat, kind, media, time: Date.now(), author: this.directory.me };
    await history.add({ ...entry, status: "sending" });
  }

  /** Starts the transfers that are due. Of several tabs, the one with the lock does the work. */
  follow(entries = this.#entries): void {
    this.#entries = entries;
    for (const entry of entries) {
      const direction = dueFor(entry);
      if (!direction || this.#started.has(entry.id) || this.#running[direction] === MAX_TRANSFERS) continue;
      this.#started.add(entry.id);
      this.#running[direction]++;
      void navigator.locks.request(HOME + entry.id, () => this.#transfer(entry.id)).catch(showError).then(() => {
        this.#running[direction]--;
        this.follow();
      });
    }
  }

  async #transfer(id: string): Promise<void> {
    const entry = await history.find(id);
    if (entry && dueFor(entry)) await (entry.handle ? this.#download(entry) : this.#upload(entry));
  }

  async #upload(entry: history.Entry): Promise<void> {
    const { id, chat, kind, time, media } = entry;
    const devices = this.directory.othersIn(chat).flatMap((user) => user.devices);
    try {
      const sent = await this.client.sendAttachment([...devices, ...this.directory.myOtherDevices], media!, {
        name: "",
        data: `${JSON.stringify({ id, chat, kind, time })}\n`,
        resumeKey: id,
        wake: (to) => devices.includes(to),
        onProgress: ({ sent }) => showProgress(id, sent, media!.size),
      });
      const copies = sent.copies.slice(0, devices.length);
      for (const { status, error } of copies) if (status === "failed" && error) throw error;
      await history.amend(entry, { copies: copies.map((copy) => copy.id!) });
      for (const copy of copies) void track({ ...copy, id: copy.id! });
    } catch (error) {
      await history.amend(entry, { status: "failed" });
      throw error;
    }
  }

  async #download(entry: history.Entry): Promise<void> {
    const attachment = this.client.attachment(entry.handle!);
    // The type is fixed, because a sender who could choose it could send a page with scripts.
    const type = entry.kind === "photo" ? "image/jpeg" : attachment.type === "video/webm" ? "video/webm" : "video/mp4";
    // A browser can move blobs to its disk, but not arrays.
    const parts: Blob[] = [];
    try {
      if (!entry.media) {
        await attachment
          .stream({ onProgress: ({ received, total }) => showProgress(entry.id, received, total) })
          .pipeTo(new WritableStream({ write: (part) => void parts.push(new Blob([part])) }));
        await history.amend(entry, { media: new Blob(parts, { type }) });
      }
    } catch (error) {
      // After any other failure the file stays at the relay, and the next visit tries again.
      if (!(error instanceof WaystationError && ["not_found", "damaged"].includes(error.reason))) throw error;
    }
    await attachment.release();
    await history.amend(entry, { handle: undefined });
  }
}

function dueFor({ handle, media, status, copies }: history.Entry): "up" | "down" | undefined {
  return handle ? "down" : media && status === "sending" && !copies ? "up" : undefined;
}
