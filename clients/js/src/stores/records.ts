import { asError, InvalidData, type Report, WaystationError } from "../errors.js";
import { decodeFrame, encodeFrame } from "../frame.js";
import type { Identity } from "../identity.js";
import { timeSlice } from "../slices.js";
import { within } from "../time.js";
import type { Store } from "../types.js";

const STORE_TIMEOUT_MS = 60_000;

interface Saved<Header> {
  key: string;
  header: Header;
  data: Uint8Array;
}

/**
 * One identity's records in the application's store. Without a store, nothing is kept.
 *
 * Records are encrypted for the identity itself, so no message lies in the store as plaintext, and damage is noticed.
 */
export class Records {
  readonly hasStore: boolean;
  readonly isPersistent: boolean;
  /** Whether other clients may write to the store while this one runs. */
  readonly isShared: boolean;
  readonly #prefix: string;

  constructor(
    private readonly store: Store | undefined,
    private readonly identity: Identity,
    private readonly report: Report,
  ) {
    this.hasStore = store !== undefined;
    this.isPersistent = store !== undefined && !store.isVolatile;
    this.isShared = store?.lock !== undefined;
    this.#prefix = `${identity.id}.`;
  }

  /** Returns the records that can be read, and reports any failure. */
  async list<Header>(prefix: string): Promise<Saved<Header>[]> {
    return (await this.#read<Header>(prefix, this.report).catch(this.report)) ?? [];
  }

  /** Like `list`, for a caller that must not take a failure for "none". Rejects with `store_failed`. */
  read<Header>(prefix: string): Promise<Saved<Header>[]> {
    return this.#read(prefix, (error) => {
      throw error;
    });
  }

  /** Drops a record only if its box does not open. After any other failure the record stays, and `failed` is called. */
  async #read<Header>(prefix: string, failed: Report): Promise<Saved<Header>[]> {
    const entries = await this.#use((store) => store.list(this.#prefix + prefix));
    const saved: Saved<Header>[] = [];
    for (const [fullKey, value] of entries ?? []) {
      await timeSlice();
      const key = fullKey.slice(this.#prefix.length);
      try {
        const { header, data } = decodeFrame(this.identity.unbox(this.identity.id, value));
        saved.push({ key, header: header as Header, data });
      } catch (cause) {
        if (cause instanceof InvalidData) {
          this.report(new WaystationError("store_failed", `the record ${key} is damaged, and is dropped`, cause));
          void this.delete(key);
        } else {
          failed(new WaystationError("store_failed", `the record ${key} cannot be read now: ${String(cause)}`, cause));
        }
      }
    }
    return saved;
  }

  /** Like `list`, without reading the records if the store allows that. */
  async keys(prefix: string): Promise<string[]> {
    const full = this.#prefix + prefix;
    const read = async (store: Store) => store.listKeys?.(full) ?? (await store.list(full)).map(([key]) => key);
    return ((await this.#use(read).catch(this.report)) ?? []).map((key) => key.slice(this.#prefix.length));
  }

  /** Rejects with `store_failed`. */
  async put(key: string, header: object, data?: Uint8Array): Promise<void> {
    const { identity } = this;
    await this.#use((store) => store.put(this.#prefix + key, identity.box(identity.id, encodeFrame(header, data))));
  }

  /** Only reports a failure, because the record's work is done. */
  async delete(key: string): Promise<void> {
    await this.#use((store) => store.delete(this.#prefix + key)).catch(this.report);
  }

  /** Resolves once the lock is taken, and holds it until `done`. Rejects with `store_failed`. */
  lock(name: string, done: Promise<void>): Promise<void> {
    return new Promise((resolve, reject) => {
      if (!this.store?.lock) return resolve();
      const hold = (): Promise<void> => (resolve(), done);
      this.store.lock(this.#prefix + name, hold).catch((cause: unknown) => reject(asError(cause, "store_failed")));
    });
  }

  async #use<T>(operation: (store: Store) => Promise<T>): Promise<T | undefined> {
    if (!this.store) return undefined;
    try {
      const result = await within(STORE_TIMEOUT_MS, operation(this.store));
      if (result === "timeout") throw new Error(`it gave no answer in ${STORE_TIMEOUT_MS} ms`);
      return result;
    } catch (cause) {
      throw asError(cause, "store_failed");
    }
  }
}
