/** A frame is the length of a JSON text in four bytes, that text, and then plain bytes. */

import { createView } from "@noble/ciphers/utils.js";

const LENGTH_BYTES = 4;

/** They are made on first use, because a platform may lack them until its polyfills are loaded. */
let encoder: TextEncoder | undefined;
let decoder: TextDecoder | undefined;

export function encodeFrame(header: object, data: Uint8Array = new Uint8Array()): Uint8Array {
  const json = (encoder ??= new TextEncoder()).encode(JSON.stringify(header));
  const frame = new Uint8Array(LENGTH_BYTES + json.length + data.length);
  createView(frame).setUint32(0, json.length);
  frame.set(json, LENGTH_BYTES);
  frame.set(data, LENGTH_BYTES + json.length);
  return frame;
}

/** Returns the length of the JSON text. Throws if the frame cannot have it. */
export function headerBytesOf(frame: Uint8Array): number {
  const bytes = createView(frame).getUint32(0);
  if (LENGTH_BYTES + bytes > frame.length) throw new Error("a frame is shorter than its length says");
  return bytes;
}

/** Throws if the bytes are not a frame. */
export function decodeFrame(frame: Uint8Array): { header: unknown; data: Uint8Array } {
  const end = LENGTH_BYTES + headerBytesOf(frame);
  const json = (decoder ??= new TextDecoder()).decode(frame.subarray(LENGTH_BYTES, end));
  return { header: JSON.parse(json), data: frame.subarray(end) };
}
