/** @module waystation-client/node */

import { mkdir, open, readdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import type { Store } from "../types.js";

const UNFINISHED = "~";

/** Returns a store with one file for each entry. Each identity may use the directory from one client at a time. */
export function fileStore(directory: string): Store {
  const root = resolve(directory);
  const pathOf = (key: string): string => join(root, encodeURIComponent(key));
  let last: Promise<unknown> = Promise.resolve();

  /** Runs one operation at a time, which keeps their order and bounds the open files. */
  function inTurn<T>(operation: () => Promise<T>): Promise<T> {
    const result = last.then(() => mkdir(root, { recursive: true, mode: 0o700 })).then(operation);
    last = Promise.allSettled([result]);
    return result;
  }

  async function list(prefix: string): Promise<[string, Uint8Array][]> {
    const entries: [string, Uint8Array][] = [];
    for (const name of await readdir(root)) {
      if (!name.startsWith(encodeURIComponent(prefix))) continue;
      if (name.endsWith(UNFINISHED)) await rm(join(root, name), { force: true });
      else entries.push([decodeURIComponent(name), await readFile(join(root, name))]);
    }
    return entries;
  }

  async function put(path: string, value: Uint8Array): Promise<void> {
    await writeFile(path + UNFINISHED, value, { mode: 0o600, flush: true });
    await rename(path + UNFINISHED, path);
    // The new name is durable once the directory is. Windows cannot sync a directory.
    if (process.platform === "win32") return;
    const handle = await open(root);
    await handle.sync().finally(() => handle.close());
  }

  return {
    list: (prefix) => inTurn(() => list(prefix)),
    put: (key, value) => inTurn(() => put(pathOf(key), value)),
    delete: (key) => inTurn(() => rm(pathOf(key), { force: true })),
  };
}
