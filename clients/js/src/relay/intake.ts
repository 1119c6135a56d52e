/** Keeps the events of a socket in their order, although the client may take time over a delivery. */

import type { Socket } from "./socket.js";

/** From so many waiting events on, the rest stays in the network if the socket allows that. */
const MAX_WAITING = 256;

type Step = () => Promise<void> | void;

export class Intake {
  readonly #waiting: Step[] = [];

  constructor(private readonly socket: Socket) {}

  /** Runs the step at once, unless an earlier one has not ended. */
  add(step: Step): void {
    const count = this.#waiting.push(step);
    if (count === MAX_WAITING) this.socket.pause?.();
    if (count === 1) void this.#drain();
  }

  async #drain(): Promise<void> {
    for (; this.#waiting[0]; this.#waiting.shift()) {
      const running = this.#waiting[0]();
      if (running) await running;
    }
    if (this.socket.isPaused) this.socket.resume?.();
  }
}
