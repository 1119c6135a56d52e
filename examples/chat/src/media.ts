// Downloads photos and videos, which travel as attachments. The history says which downloads are due, so they outlast a
// reload, and the service worker can leave them to the page.

import { type Client, WaystationError } from "waystation-client";

import { HOME } from "./account";
import * as history from "./history";
import { showError, showProgress } from "./view";

/** A device that was away may have hundreds of files to fetch. */
const MAX_DOWNLOADS = 3;

export class Media {
  readonly #started = new Set<string>();
  #running = 0;
  #entries: history.Entry[] = [];

  constructor(private readonly client: Client) {}

  /** Starts the downloads that are due. Of several tabs, the one with the lock does the work. */
  follow(entries = this.#entries): void {
    this.#entries = entries;
    for (const { id, handle } of entries) {
      if (!handle || this.#started.has(id) || this.#running === MAX_DOWNLOADS) continue;
      this.#started.add(id);
      this.#running++;
      void navigator.locks.request(HOME + id, () => this.#download(id)).catch(showError).then(() => {
        this.#running--;
        this.follow();
      });
    }
  }

  async #download(id: string): Promise<void> {
    const entry = await history.find(id);
    if (!entry?.handle) return;
    const attachment = this.client.attachment(entry.handle);
    // The type is fixed, because a sender who could choose it could send a page with scripts.
    const type = entry.kind === "photo" ? "image/jpeg" : attachment.type === "video/webm" ? "video/webm" : "video/mp4";
    // A browser can move blobs to its disk, but not arrays.
    const parts: Blob[] = [];
    try {
      if (!entry.media) {
        await attachment
          .stream({ onProgress: ({ received, total }) => showProgress(entry.id, received, total) })
          .pipeTo(new WritableStream({ write: (part) => void parts.push(new Blob([part])) }));
        await history.amend(entry, () => ({ media: new Blob(parts, { type }) }));
      }
    } catch (error) {
      // After any other failure the file stays at the relay, and the next visit tries again.
      if (!(error instanceof WaystationError && ["not_found", "damaged"].includes(error.reason))) throw error;
    }
    await attachment.release();
    await history.amend(entry, () => ({ handle: undefined }));
  }
}
