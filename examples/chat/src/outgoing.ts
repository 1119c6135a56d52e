// Sends what the user has written. The history says what is due, so a message outlasts a reload at any moment, and its
// recipients are chosen when it leaves. A message that is sent twice has the same id, and is shown once.

import type { Client, CopyOutcome } from "waystation-client";

import { HOME } from "./account";
import type { Directory } from "./directory";
import * as history from "./history";
import { preview } from "./messages";
import * as photos from "./photos";
import { pause, RETRY_MS } from "./retry";
import { showError, showProgress } from "./view";

/** How long a message waits for the server's list of devices, before it goes to those that are known. */
const LIST_MS = 1000;
/** Messages in one lane of a chat leave in their order, so a caption follows its photo. A video holds up no text. */
const LANES = { text: "talk", photo: "talk", video: "video", offer: "call", answer: "call", hangup: "call" };

export class Outgoing {
  readonly #started = new Set<string>();
  #entries: history.Entry[] = [];

  constructor(private readonly client: Client, private readonly directory: Directory) {}

  follow(entries = this.#entries): void {
    this.#entries = entries;
    if (this.client.state.status !== "connected") return;
    for (const entry of entries) {
      if (!isDue(entry) || this.#started.has(entry.id)) continue;
      this.#started.add(entry.id);
      void this.#deliver(entry).catch(showError);
    }
  }

  /** A device may have been added while this one was offline, so only a new list says that all have their copy. */
  async #deliver(entry: history.Entry): Promise<void> {
    while (!(await this.#attempt(entry))) await pause(RETRY_MS);
  }

  /** Returns whether nothing is left to do. Of several tabs, the one with the lock does the work. */
  async #attempt({ id, chat, kind }: history.Entry): Promise<boolean> {
    const isListed = this.directory.refresh().then(() => true, () => false);
    await navigator.locks.request(`${HOME}${chat} ${LANES[kind]}`, async () => {
      if (kind === "photo") await photos.prepare(id);
      await Promise.race([isListed, pause(LIST_MS)]);
      const entry = await history.find(id);
      if (entry && isDue(entry)) await this.#address(entry);
    });
    const [isKnown, entry] = [await isListed, await history.find(id)];
    if (!entry || !isDue(entry)) return true;
    if (!isKnown || this.#lacking(entry).flat().length > 0) return false;
    await history.amend(entry, () => ({ isAddressed: true }));
    return true;
  }

  /** The devices that have been sent no copy: those of the recipients, and the user's own. */
  #lacking({ chat, addressed = [] }: history.Entry): string[][] {
    const lists = [this.directory.devicesIn(chat), this.directory.myOtherDevices];
    return lists.map((devices) => devices.filter((device) => !addressed.includes(device)));
  }

  async #address(entry: history.Entry): Promise<void> {
    const [theirs, mine] = this.#lacking(entry);
    if (theirs.length + mine.length === 0) return;
    try {
      const copies = (await this.#send(entry, theirs, mine)).filter(({ to }) => theirs.includes(to));
      for (const copy of copies) if (copy.status === "failed") throw copy.error;
      const waiting = copies.filter(({ status }) => status === "waiting");
      await history.amend(entry, ({ addressed = [], copies = [] }) => {
        return { addressed: [...addressed, ...theirs, ...mine], copies: [...copies, ...waiting.map(({ id }) => id!)] };
      });
      // `onSettled` finds these copies only from now on.
      const settle = (id: string, isStored: boolean) => history.settle(id, isStored, entry);
      for (const { id, result } of waiting) void result.then(() => settle(id!, true), () => settle(id!, false));
    } catch (error) {
      await history.amend(entry, () => ({ status: "failed" }));
      throw error;
    }
  }

  async #send(entry: history.Entry, theirs: string[], mine: string[]): Promise<CopyOutcome[]> {
    const { id, chat, kind, text, call, time, position, media } = entry;
    const data = `${JSON.stringify({ id, chat, kind, text, call, time, position })}\n`;
    if (!media) {
      const sending = this.client.sendToMany(theirs, data, { wake: Boolean(preview(entry)) });
      return (await Promise.all([sending, this.client.sendToMany(mine, data, { wake: false })])).flat();
    }
    const { copies } = await this.client.sendAttachment([...theirs, ...mine], media, {
      name: "",
      data,
      resumeKey: id,
      wake: (to) => theirs.includes(to),
      onProgress: ({ sent }) => showProgress(id, sent, media.size),
    });
    return copies;
  }
}

function isDue({ status, isAddressed }: history.Entry): boolean {
  return status === "sending" && !isAddressed;
}
