/** Acknowledges blobs, and remembers the large ones until a node confirms that, so that they are downloaded once. */

import { type Connection, NEGLIGIBLE_BYTES } from "../relay/connection.js";

/** The relay takes a list of so many held blobs. */
export const MAX_HELD = 256;

export class Acknowledgments {
  readonly unconfirmed = new Set<string>();
  #connection?: Connection;
  #isConfirming = false;

  /** The handshake may have listed the unconfirmed blobs as held, so they would not come again. */
  resume(connection: Connection): void {
    this.#connection = connection;
    for (const blobId of this.unconfirmed) connection.acknowledge(blobId);
    void this.#confirm();
  }

  /** If this is lost, a small blob comes again, and is then acknowledged as a duplicate. */
  send(blobId: string, bytes = 0): void {
    this.#connection?.acknowledge(blobId);
    if (bytes <= NEGLIGIBLE_BYTES) return;
    const [oldest] = this.unconfirmed.add(blobId);
    if (this.unconfirmed.size > MAX_HELD) this.unconfirmed.delete(oldest!);
    void this.#confirm();
  }

  async #confirm(): Promise<void> {
    if (this.#isConfirming) return;
    this.#isConfirming = true;
    while (this.unconfirmed.size > 0) {
      const sent = [...this.unconfirmed];
      if ((await this.#connection?.ping())?.type !== "success") break;
      for (const blobId of sent) this.unconfirmed.delete(blobId);
    }
    this.#isConfirming = false;
  }
}
