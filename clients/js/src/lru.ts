/** A bounded map, which evicts the entry that was set or used longest ago. */
export class Lru<V> {
  readonly #entries = new Map<string, V>();

  constructor(private readonly capacity: number) {}

  get(key: string): V | undefined {
    return this.#entries.get(key);
  }

  /** Like `get`, and makes the entry the last to be evicted. */
  use(key: string): V | undefined {
    const value = this.#entries.get(key);
    if (value !== undefined) this.set(key, value);
    return value;
  }

  /** Returns the key that was evicted, if any. */
  set(key: string, value: V): string | undefined {
    this.#entries.delete(key);
    this.#entries.set(key, value);
    if (this.#entries.size <= this.capacity) return undefined;
    const [oldest = key] = this.#entries.keys();
    this.#entries.delete(oldest);
    return oldest;
  }
}
