/** The examples of guide and reference compile as strict TypeScript, and so does a program for the last release. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { newDirectory } from "./support/node.js";

const LIBRARY = join(import.meta.dirname, "..");
const TSC = join(LIBRARY, "node_modules/.bin/tsc");
const PAGES = { guide: "../../docs/applications.md", reference: "README.md" };

/** The names that the examples leave to the application. */
const GIVEN = `
  import type * as library from "waystation-client";
  declare global {
    const { connect, Identity, indexedDbStore }: typeof library;
    const client: library.Client, identity: library.Identity, token: library.TokenSource;
    const urls: string[], ids: string[], deviceIds: string[], handle: string, recipientId: string;
    const file: File, fileHandle: FileSystemFileHandle, button: HTMLButtonElement;
    const onMessage: (message: library.Message) => void, saveToHistory: typeof onMessage;
    function saveHandle(handle: string): Promise<void>;
    function markAsSent(id: string): void;
    function markAsFailed(id: string, error: unknown): void;
    const recoverySecret: string, exportHistory: () => string, mergeAndSave: (bytes: Uint8Array) => void;
    let lastCopy: string | undefined;
    function leaveCopy(options: library.Options, history: Blob, previous?: string): Promise<string>;
    function restore(options: library.Options, save: typeof mergeAndSave): Promise<library.CaughtUp>;
    function loadIdentity(): Promise<library.Identity>;
    function registerWithDistributor(key: string): Promise<Record<"endpoint" | "p256dh" | "auth", string>>;
    interface WindowEventMap { push: Event & { waitUntil(work: Promise<unknown>): void } }
    interface Window { registration: ServiceWorkerRegistration }
  }`;

/** Uses of the released types that a union in place of an interface would break. */
const RELEASED = `
  import type { CopyResult, Options, SentAttachment, State } from "waystation-client";
  interface Row extends CopyResult { label: string }
  interface View extends State { label: string }
  const everybody: Iterable<string> = new Set(ids);
  const copies: CopyResult[] = await client.sendToMany(everybody, "text");
  const rows: Row[] = copies.map((copy) => ({ ...copy, label: copy.error?.reason ?? copy.status }));
  const sent: SentAttachment[] = [await client.sendAttachment(everybody, file), { id: "", size: 0, copies: rows }];
  const view: View = { ...client.state, label: sent[0].id };
  const options: Options = { urls, identity, isBlocked: (id) => id === view.label && "refuse" };
  // @ts-expect-error One id is not a list of them.
  await connect(options).sendAttachment(recipientId, file);`;

test("the examples and a program for the last release compile as strict TypeScript", () => {
  const files = { "given.d.mts": GIVEN, "released.mts": RELEASED };
  for (const [name, path] of Object.entries(PAGES)) {
    const page = readFileSync(join(LIBRARY, path), "utf8");
    // The packages of libp2p are not installed here. Its example is checked among the others in `examples/`.
    const blocks = [...page.matchAll(/```js\n(.*?)```/gs)].filter(([, code]) => !code.includes("libp2p"));
    for (const [index, [, code]] of blocks.entries()) files[`${name}-${index}.mts`] = code;
    for (const [, file, code] of page.matchAll(/cat >(\S+\.mjs) <<'EOF'.*?\n(.*?)^EOF/gms)) files[file] = code;
  }
  assert.ok(["guide-1.mts", "reference-1.mts", "send.mjs"].every((name) => name in files));

  const project = newDirectory();
  mkdirSync(join(project, "node_modules"));
  symlinkSync(LIBRARY, join(project, "node_modules/waystation-client"));
  for (const [name, code] of Object.entries(files)) writeFileSync(join(project, name), code);
  const typeRoots = [join(LIBRARY, "node_modules/@types")];
  const options = { strict: true, checkJs: true, noEmit: true, module: "nodenext", types: ["node"], typeRoots };
  const config = { compilerOptions: options, files: Object.keys(files) };
  writeFileSync(join(project, "tsconfig.json"), JSON.stringify(config));
  const { status, stdout, stderr } = spawnSync(TSC, { cwd: project, encoding: "utf8" });
  assert.equal(status, 0, stdout + stderr);
});
