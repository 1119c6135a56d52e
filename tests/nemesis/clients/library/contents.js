// The contents of messages and files, and what the history says about them.

// `getRandomValues` fills no more at once.
const RANDOM_BYTES = 65_536;

/** Random bytes that begin with the message's number. @param {number} number @param {number} bytes */
export function contents(number, bytes) {
  const data = new Uint8Array(bytes);
  for (let offset = 0; offset < bytes; offset += RANDOM_BYTES) {
    crypto.getRandomValues(data.subarray(offset, offset + RANDOM_BYTES));
  }
  new DataView(data.buffer).setUint32(0, number);
  return data;
}

/** @param {Uint8Array<ArrayBuffer>} data */
export async function describe(data) {
  const number = new DataView(data.buffer, data.byteOffset).getUint32(0);
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", data));
  return { number, bytes: data.length, digest: digest.toBase64() };
}
