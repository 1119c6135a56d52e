/** The calls for attachments: it checks their arguments, starts transfers, and ends them when the client closes. */

import { concernsToken } from "../admission/tokens.js";
import { invalid, parseContents, parseKey, parseSignal } from "../arguments.js";
import { fromBase64Url, toBase64Url } from "../base64url.js";
import { asError, notify, type Report, WaystationError } from "../errors.js";
import { type Checked, type Outbox, parseTerms } from "../outbox/outbox.js";
import type { Terms } from "../outbox/transfer.js";
import { lacksRoom } from "../relay/room.js";
import type { Records } from "../stores/records.js";
import { within } from "../time.js";
import type { Attachment, AttachmentOptions, AttachmentSource, CopyOutcome } from "../types.js";
import type { DownloadOptions, SentAttachment, UnfinishedUpload } from "../types.js";
import type { Channel } from "./channel.js";
import { keyOf, loadCheckpoints } from "./checkpoints.js";
import { download } from "./download.js";
import { attachmentIdOf, encodePointer, ID_BYTES, parsePointer, type Pointer, pointerLength } from "./format.js";
import type { Releases } from "./releases.js";
import { Source } from "./source.js";
import { Task } from "./task.js";
import { Upload } from "./upload.js";

/** Each upload holds a few megabytes. */
const MAX_UPLOADS = 100;
const WITHDRAW_TIMEOUT_MS = 45_000;

type Sent = SentAttachment<CopyOutcome>;

export interface Opened {
  attachment: Attachment;
  /** The application's own data in the pointer. */
  data: Pointer["data"];
}

/** What has become of the downloads of a file while its handler ran. */
export interface Downloads {
  hasBegun?: boolean;
  isCancelled?: boolean;
  /** The error with which one has failed for good. */
  loss?: WaystationError;
  /** Resolves when one keeps waiting for a store. */
  stuck: PromiseWithResolvers<WaystationError>;
}

export class Attachments {
  readonly #uploads = new Map<Task, Upload>();
  readonly #tasks = new Set<Task>();
  readonly #watched = new Map<string, Downloads>();
  #closed?: WaystationError;

  constructor(
    private readonly channel: Channel,
    private readonly releases: Releases,
    private readonly outbox: Outbox,
    private readonly records: Records,
    private readonly report: Report,
  ) {}

  async send(to: Iterable<string>, file: AttachmentSource, options: AttachmentOptions): Promise<Sent> {
    const { resumeKey, wake } = options;
    const terms = parseTerms({ ...options, wake: typeof wake === "function" || wake });
    const listed = this.outbox.checkRecipients(to);
    const [task, done] = [this.#start(options), Promise.withResolvers<void>()];
    try {
      const source = new Source(file, options.size, task);
      task.endAt(terms.deadline, "timeout");
      // The relay would keep the file for a recipient who can never release it.
      const checked = await task.race(this.outbox.checkKeys(listed));
      if (this.#closed) throw this.#closed;
      const upload = this.#admit(checked, source, terms, options, task);
      // Two tabs must not write different files under the same keys.
      if (resumeKey) await task.race(this.records.lock(keyOf(resumeKey), done.promise));
      return await this.#send(upload, checked, terms, options);
    } finally {
      task.end();
      done.resolve();
      this.#uploads.delete(task);
    }
  }

  async unfinished(): Promise<UnfinishedUpload[]> {
    return (await loadCheckpoints(this.records)).map(({ id, resumeKey }) => ({ id, resumeKey: resumeKey! }));
  }

  async withdraw(input: string): Promise<void> {
    const id = parseKey(input, "the attachment's id");
    for (const [task, { state }] of this.#uploads) if (state.id === id) task.end();
    this.outbox.abortPointers(id);
    for (const each of await this.unfinished()) if (each.id === id) await this.records.delete(keyOf(each.resumeKey));
    const outcome = await within(WITHDRAW_TIMEOUT_MS, this.releases.withdraw(id));
    if (outcome === "timeout") throw new WaystationError("timeout", "the client keeps trying");
  }

  /** Throws if the bytes are not a pointer. */
  open(owner: string, bytes: Uint8Array): Opened {
    const pointer = parsePointer(bytes);
    const { id, name, type, size, data } = pointer;
    const stream: Attachment["stream"] = ({ offset = 0, ...options } = {}) => {
      if (!Number.isInteger(offset) || offset < 0 || offset > size) throw invalid(`offset must be from 0 to ${size}`);
      const task = this.#start(options);
      const downloads = this.#watched.get(handle);
      if (downloads) follow(task, downloads, options.signal);
      const progressed = (received: number) => notify(options.onProgress, { received, total: size }, this.report);
      return download({ owner, pointer, offset, progressed }, task, this.channel);
    };
    const handle = `${owner}.${toBase64Url(bytes.subarray(0, bytes.length - data.length))}`;
    const release = (): Promise<void> => this.releases.release(owner, id);
    return { attachment: { id, name, type, size, handle, stream, release }, data };
  }

  /** Follows the file's downloads that begin from now on, also those through its handle. */
  watch({ handle }: Attachment): Downloads {
    const downloads: Downloads = { stuck: Promise.withResolvers() };
    this.#watched.set(handle, downloads);
    return downloads;
  }

  unwatch({ handle }: Attachment): void {
    this.#watched.delete(handle);
  }

  reopen(handle: string): Attachment {
    try {
      const [owner, pointer = ""] = handle.split(".");
      return this.open(parseKey(owner, "the owner"), fromBase64Url(pointer)).attachment;
    } catch {
      throw invalid("the handle is not that of an attachment");
    }
  }

  /** Releases a file that the application will never get. */
  async decline(owner: string, pointer: Uint8Array): Promise<void> {
    if (pointer.length >= ID_BYTES) await this.releases.release(owner, attachmentIdOf(pointer)).catch(this.report);
  }

  /** Downloads go on until `close`, because a handler may be about to finish one. */
  stopUploads(error: WaystationError): void {
    this.#closed = error;
    for (const task of this.#uploads.keys()) task.end(error);
  }

  close(error: WaystationError): void {
    for (const task of this.#tasks) task.end(error);
    this.releases.stop(error);
    this.channel.disconnect(error);
  }

  #start({ signal, onWaiting }: Pick<DownloadOptions, "signal" | "onWaiting">): Task {
    const task = new Task(parseSignal(signal), (obstacle) => {
      if (onWaiting) notify(onWaiting, obstacle.reason, this.report);
      else if (lacksRoom(obstacle) || obstacle.reason === "unavailable" || obstacle.reason.startsWith("subject_")) {
        this.report(new WaystationError(obstacle.reason, "an attachment waits"));
      }
    });
    this.#tasks.add(task);
    task.onEnd(() => this.#tasks.delete(task));
    if (this.#closed) task.end(this.#closed);
    return task;
  }

  #admit(checked: Checked, source: Source, { expiresAt }: Terms, options: AttachmentOptions, task: Task): Upload {
    const { resumeKey, name = source.blob?.name ?? "", type = source.blob?.type ?? "" } = options;
    if ([name, type, resumeKey ?? ""].some((text) => typeof text !== "string")) {
      throw invalid("name, type and resumeKey must be strings");
    }
    const description = { name, type, data: parseContents(options.data ?? "") };
    pointerLength(description);
    const recipients = [...new Set(checked.filter((id) => typeof id === "string"))].sort();
    if (!recipients[0]) throw (checked[0] as CopyOutcome | undefined)?.error ?? invalid("there is no recipient");
    if (this.#uploads.size >= MAX_UPLOADS) throw new WaystationError("outbox_full", `${MAX_UPLOADS} uploads run`);
    if (resumeKey && [...this.#uploads.values()].some(({ plan }) => plan.resumeKey === resumeKey)) {
      throw invalid("an upload with this resumeKey is running");
    }
    const progressed = (sent: number): void => notify(options.onProgress, { sent, total: source.size }, this.report);
    const plan = { source, description, recipients, resumeKey, expiresAt, progressed };
    const upload = new Upload(plan, task, this.channel, this.releases, this.records);
    this.#uploads.set(task, upload);
    return upload;
  }

  async #send(upload: Upload, checked: Checked, terms: Terms, options: AttachmentOptions): Promise<Sent> {
    try {
      const pointer = await upload.run();
      if (upload.task.error) throw upload.task.error;
      const copies = this.#announce(checked, pointer, { ...terms, expiresAt: upload.state.expiresAt }, options);
      // From here on the outbox resumes the pointers, and releases the file for each copy that fails.
      await this.outbox.saved();
      await upload.forget();
      return { id: pointer.id, size: pointer.size, copies: await copies };
    } catch (cause) {
      // A client that has closed, or whose token has run out, leaves the upload to the next one.
      const error = asError(cause, "platform");
      const isInterrupted = error === this.#closed || concernsToken(error);
      if (isInterrupted && upload.plan.resumeKey && this.records.hasStore) {
        await upload.suspend().catch(this.report);
      } else {
        this.outbox.abortPointers(upload.state.id);
        await upload.cancel();
      }
      throw error;
    }
  }

  /** Queues the pointers, those that wake a device apart from the quiet ones. Throws if the outbox is full. */
  #announce(checked: Checked, pointer: Pointer, terms: Terms, options: AttachmentOptions): Promise<CopyOutcome[]> {
    const { signal, onWaiting, wake = true } = options;
    const quiet = checked.map((to) => typeof to === "string" && !(typeof wake === "function" ? wake(to) : wake));
    const groups = [false, true].map((isQuiet) => {
      const members = checked.filter((_, index) => quiet[index] === isQuiet);
      const own = { ...terms, isQuiet, isPointer: true };
      return this.outbox.sendCopies(members, encodePointer(pointer), own, { signal, onWaiting });
    });
    return Promise.all(groups).then((results) => quiet.map((isQuiet) => results[Number(isQuiet)]!.shift()!));
  }
}

function follow(task: Task, downloads: Downloads, signal?: AbortSignal): void {
  downloads.hasBegun = true;
  task.onEnd((error) => {
    downloads.isCancelled = signal?.aborted;
    if (error.reason === "not_found" || error.reason === "damaged") downloads.loss = error;
  });
  task.onStuck = downloads.stuck.resolve;
}
