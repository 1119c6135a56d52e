/** Keeps the events of a socket in their order, although the client may take time over a delivery. */

import type { Socket } from "./socket.js";

/** From so many waiting events or bytes on, the rest stays in the network if the socket allows that. */
const PAUSE_AT = { events: 256, bytes: 8 * 1024 * 1024 };
/** A browser cannot pause. This is more than a mailbox of the default size holds. */
const MAX_BYTES = 128 * 1024 * 1024;
/** Each event counts this much beyond its data, which also bounds their number. */
const EVENT_BYTES = 1024;

type Step = () => Promise<void> | void;

export class Intake {
  readonly #waiting: { step: Step; bytes: number }[] = [];
  #bytes = 0;
  #hasOverflowed = false;

  /** If too much waits, `overflowed` is the last step that runs. */
  constructor(private readonly socket: Socket, private readonly overflowed: Step) {}

  /** Runs the step at once, unless an earlier one has not ended. */
  add(step: Step, dataBytes = 0): void {
    if (this.#hasOverflowed) return;
    const bytes = dataBytes + EVENT_BYTES;
    this.#bytes += bytes;
    this.#hasOverflowed = this.#bytes > MAX_BYTES;
    const count = this.#waiting.push({ step: this.#hasOverflowed ? this.overflowed : step, bytes });
    const isCrowded = count >= PAUSE_AT.events || this.#bytes >= PAUSE_AT.bytes;
    if (isCrowded && !this.socket.isPaused) this.socket.pause?.();
    if (count === 1) void this.#drain();
  }

  async #drain(): Promise<void> {
    for (; this.#waiting[0]; this.#waiting.shift()) {
      const { step, bytes } = this.#waiting[0];
      const running = step();
      if (running) await running;
      this.#bytes -= bytes;
    }
    if (this.socket.isPaused) this.socket.resume?.();
  }
}
