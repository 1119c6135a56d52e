import type { Store } from "../types.js";
import { Batches } from "./batches.js";

const TABLE = "records";
/** Browsers give these names to the errors of a connection that has closed, or has lost its process. */
const LOST_CONNECTION = ["InvalidStateError", "UnknownError"];

interface Operation {
  mode: IDBTransactionMode;
  /** Makes the requests, and returns them. */
  work: (table: IDBObjectStore) => unknown;
}

/** Returns a store in the IndexedDB database `name`. Tabs, workers and identities may share it. */
export function indexedDbStore(name = "waystation"): Store {
  let connection: IDBDatabase | undefined;

  function open(): Promise<IDBDatabase> {
    return new Promise((resolve, reject) => {
      const request = indexedDB.open(name, 1);
      request.onupgradeneeded = () => request.result.createObjectStore(TABLE);
      request.onerror = () => reject(request.error ?? new Error("IndexedDB cannot be opened"));
      request.onsuccess = () => {
        const database = request.result;
        // An open database would block the application from deleting it. The next operation opens it again.
        database.onversionchange = () => database.close();
        resolve(database);
      };
    });
  }

  /** A browser may close the connection without an event, so only a failed transaction shows that. */
  async function transactAll(operations: Operation[], attempts = 2): Promise<unknown[]> {
    try {
      connection ??= await open();
      return await perform(connection, operations);
    } catch (cause) {
      if (!LOST_CONNECTION.includes((cause as Error | undefined)?.name ?? "")) throw cause;
      connection?.close();
      connection = undefined;
      if (attempts === 1) throw cause;
      return transactAll(operations, attempts - 1);
    }
  }

  const batches = new Batches(transactAll);

  function transact<T>(mode: IDBTransactionMode, work: (table: IDBObjectStore) => T): Promise<T> {
    return batches.add({ mode, work }) as Promise<T>;
  }

  return {
    async list(prefix) {
      const range = rangeOf(prefix);
      const { keys, values } = await transact("readonly", (table) => ({
        keys: table.getAllKeys(range),
        values: table.getAll(range),
      }));
      return keys.result.map((key, index) => [key as string, values.result[index] as Uint8Array]);
    },
    async listKeys(prefix) {
      return (await transact("readonly", (table) => table.getAllKeys(rangeOf(prefix)))).result as string[];
    },
    async put(key, value) {
      await transact("readwrite", (table) => table.put(value, key));
    },
    async delete(key) {
      await transact("readwrite", (table) => table.delete(key));
    },
    async lock(lockName, task) {
      // Only pages from https:// or localhost have Web Locks.
      const locks = globalThis.navigator?.locks;
      await (locks ? locks.request(`${name}.${lockName}`, task) : task());
    },
  };
}

/** Resolves with each operation's requests, which have their results by then. */
function perform(database: IDBDatabase, operations: Operation[]): Promise<unknown[]> {
  const mode = operations.every((each) => each.mode === "readonly") ? "readonly" : "readwrite";
  const transaction = database.transaction(TABLE, mode, { durability: "strict" });
  const table = transaction.objectStore(TABLE);
  const requests = operations.map(({ work }) => work(table));
  return new Promise((resolve, reject) => {
    transaction.oncomplete = () => resolve(requests);
    transaction.onabort = () => reject(transaction.error ?? new Error("IndexedDB has aborted a transaction"));
  });
}

function rangeOf(prefix: string): IDBKeyRange {
  return IDBKeyRange.bound(prefix, `${prefix}\uffff`);
}
