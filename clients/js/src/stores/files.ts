/** @module waystation-client/node */

import * as fs from "node:fs";
import { mkdir, open, readdir, readFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { promisify } from "node:util";
import type { Store } from "../types.js";
import { Batches } from "./batches.js";

const UNFINISHED = "~";

// These take a quarter less CPU time than their namesakes in `node:fs/promises`.
const [writeFile, rename, unlink] = [promisify(fs.writeFile), promisify(fs.rename), promisify(fs.unlink)];

type Entry = [key: string, value: Uint8Array];
/** A write without a value deletes its key. */
type Operation = { key: string; value?: Uint8Array } | { prefix: string };

/** Returns a store with one file for each entry. Each identity may use the directory from one client at a time. */
export function fileStore(directory: string): Store {
  const root = resolve(directory);
  const batches = new Batches((operations: Operation[]) => perform(root, operations));
  return {
    list: (prefix) => batches.add({ prefix }),
    put: async (key, value) => void (await batches.add({ key, value })),
    delete: async (key) => void (await batches.add({ key })),
  };
}

/** Makes the last write to each key, and then reads. */
async function perform(root: string, operations: Operation[]): Promise<Entry[][]> {
  await mkdir(root, { recursive: true, mode: 0o700 });
  const writes = new Map<string, Uint8Array | undefined>();
  for (const each of operations) if ("key" in each) writes.set(join(root, encodeURIComponent(each.key)), each.value);
  await replace(root, [...writes].filter((write): write is Entry => write[1] !== undefined));
  // An entry may be deleted because another has taken its place, so that one has to be durable first.
  await finish([...writes].filter(([, value]) => !value).map(([path]) => remove(path)));
  const results: Entry[][] = [];
  for (const each of operations) results.push("prefix" in each ? await list(root, each.prefix) : []);
  return results;
}

/** The files wait for the disk together. They get their names in order, so a crash leaves no gap among them. */
async function replace(root: string, files: [path: string, value: Uint8Array][]): Promise<void> {
  await finish(files.map(([path, value]) => writeFile(path + UNFINISHED, value, { mode: 0o600, flush: true })));
  for (const [path] of files) await rename(path + UNFINISHED, path);
  // The new names are durable once the directory is. Windows cannot sync a directory.
  if (files.length === 0 || process.platform === "win32") return;
  const handle = await open(root);
  await handle.sync().finally(() => handle.close());
}

async function list(root: string, prefix: string): Promise<Entry[]> {
  const entries: Entry[] = [];
  for (const name of await readdir(root)) {
    if (!name.startsWith(encodeURIComponent(prefix))) continue;
    if (name.endsWith(UNFINISHED)) await remove(join(root, name));
    else entries.push([decodeURIComponent(name), await readFile(join(root, name))]);
  }
  return entries;
}

function remove(path: string): Promise<void> {
  return unlink(path).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== "ENOENT") throw error;
  });
}

/** Like `Promise.all`, but leaves nothing running that a repetition could collide with. */
async function finish(work: Promise<void>[]): Promise<void> {
  await Promise.allSettled(work);
  await Promise.all(work);
}
