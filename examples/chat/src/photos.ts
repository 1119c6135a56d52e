// Shrinks photos before they are sent. The history has each photo as it was picked, so the work outlasts a reload.

import { HOME } from "./account";
import * as history from "./history";
import { showError } from "./view";

const MAX_PHOTO_PIXELS = 1600;
const started = new Set<string>();

/** Starts on the photos that are due, so that they are shown even while the page is offline. */
export function follow(entries: history.Entry[]): void {
  for (const { id, original } of entries) {
    if (!original || started.has(id)) continue;
    started.add(id);
    void prepare(id).catch(showError);
  }
}

/** Resolves when the entry has no photo left to shrink. Of several tabs, the one with the lock does the work. */
export async function prepare(id: string): Promise<void> {
  await navigator.locks.request(HOME + id, async () => {
    const entry = await history.find(id);
    if (!entry?.original) return;
    const media = await shrink(entry.original).catch(showError);
    await history.amend(entry, () => ({ original: undefined, ...(media ? { media } : { status: "failed" }) }));
  });
}

/** Drawing a photo anew also removes its metadata, such as the place where it was taken. */
async function shrink(file: Blob): Promise<Blob> {
  const image = await createImageBitmap(file);
  const scale = Math.min(1, MAX_PHOTO_PIXELS / Math.max(image.width, image.height));
  const canvas = new OffscreenCanvas(Math.ceil(image.width * scale), Math.ceil(image.height * scale));
  // JPEG has no transparency, and would turn it black.
  const context = Object.assign(canvas.getContext("2d")!, { fillStyle: "white" });
  context.fillRect(0, 0, canvas.width, canvas.height);
  context.drawImage(image, 0, 0, canvas.width, canvas.height);
  return canvas.convertToBlob({ type: "image/jpeg", quality: 0.85 });
}
