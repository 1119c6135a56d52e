/** Makes a libp2p stream behave like a WebSocket, as far as a `Connection` uses one. */

import type { Reason } from "../errors.js";
import type { Socket } from "../relay/socket.js";
import { MessageReader, withLength } from "./messages.js";
import type { PeerStream } from "./types.js";

/** libp2p resets a stream whose write buffer overflows, so it gets only this much at a time. */
const SLICE_BYTES = 64 * 1024;

export class StreamSocket implements Socket {
  readonly OPEN = 1;
  bufferedAmount = 0;
  onopen?: () => void;
  onmessage?: (event: { data: unknown }) => void;
  onerror?: (event: { message?: string }) => void;
  readonly #closed = new AbortController();
  readonly #reader = new MessageReader();
  readonly #slices: Uint8Array[] = [];
  #stream?: PeerStream;

  constructor(
    open: (signal: AbortSignal) => Promise<PeerStream>,
    token: string | undefined,
    readonly terminate: (reason: Reason) => void,
  ) {
    if (token) this.send(`Bearer ${token}`);
    open(this.#closed.signal).then((stream) => this.#attach(stream)).catch((cause: unknown) => this.#fail(cause));
  }

  get readyState(): number {
    return this.#stream ? this.OPEN : 0;
  }

  send(message: string | Uint8Array): void {
    const bytes = withLength(typeof message === "string" ? new TextEncoder().encode(message) : message);
    for (let at = 0; at < bytes.length; at += SLICE_BYTES) this.#slices.push(bytes.subarray(at, at + SLICE_BYTES));
    this.bufferedAmount += bytes.length;
    this.#flush();
  }

  /** Resets the stream, because a frozen node would never close its side. The connection stays open. */
  close(): void {
    this.#closed.abort();
    this.#stream?.abort(new Error("the mailbox client has left"));
    this.#stream = undefined;
    this.#slices.length = 0;
  }

  #attach(stream: PeerStream): void {
    this.#stream = stream;
    if (this.#closed.signal.aborted) return this.close();
    if (typeof stream.send !== "function") throw new Error("the transport needs js-libp2p 3 or later");
    stream.addEventListener("message", ({ data }) => this.#receive(data.subarray()));
    // The stream would not write bytes that it gets during this event.
    stream.addEventListener("idle", () => queueMicrotask(() => this.#flush()));
    stream.addEventListener("remoteCloseWrite", () => this.#fail());
    stream.addEventListener("close", ({ error }) => this.#fail(error));
    if (stream.remoteWriteStatus === "closed") this.#fail();
    else this.onopen?.();
  }

  #flush(): void {
    try {
      while (this.#slices.length > 0 && this.#stream?.writeBufferLength === 0) {
        const slice = this.#slices.shift()!;
        this.bufferedAmount -= slice.length;
        this.#stream.send(slice);
      }
    } catch (cause) {
      this.#fail(cause);
    }
  }

  #receive(bytes: Uint8Array): void {
    try {
      for (const data of this.#reader.read(bytes)) this.onmessage?.({ data });
    } catch (cause) {
      this.#fail(cause);
      this.close();
    }
  }

  /** Lets the stream hand over its buffer first, which may hold a `Close` frame with a better reason. */
  #fail(cause: unknown = new Error("the stream has ended")): void {
    queueMicrotask(() => this.onerror?.({ message: (cause as Error | null)?.message }));
  }
}
