/** Lets the operations that wait for a store share one transaction, or one wait for the disk. */

/** A batch is prepared in one piece, and may need an open file for each operation. */
const MAX_OPERATIONS = 128;

interface Waiting<Operation, Result> {
  operation: Operation;
  resolve(result: Result): void;
  reject(cause: unknown): void;
}

export class Batches<Operation, Result> {
  readonly #waiting: Waiting<Operation, Result>[] = [];
  #isRunning = false;

  /** `perform` resolves with a result for each operation. If it rejects, they must be safe to repeat. */
  constructor(private readonly perform: (operations: Operation[]) => Promise<Result[]>) {}

  /** Batches run one at a time, and have their operations in the order of these calls. */
  add(operation: Operation): Promise<Result> {
    if (!this.#isRunning) queueMicrotask(() => void this.#drain());
    this.#isRunning = true;
    return new Promise((resolve, reject) => this.#waiting.push({ operation, resolve, reject }));
  }

  async #drain(): Promise<void> {
    while (this.#waiting.length > 0) await this.#run(this.#waiting.splice(0, MAX_OPERATIONS));
    this.#isRunning = false;
  }

  async #run(batch: Waiting<Operation, Result>[]): Promise<void> {
    try {
      const results = await this.perform(batch.map(({ operation }) => operation));
      batch.forEach((each, index) => each.resolve(results[index]!));
    } catch (cause) {
      if (batch.length === 1) return batch[0]!.reject(cause);
      // A value for which there is no room must not fail the others, least of all the deletions that make room.
      for (const each of batch) await this.#run([each]);
    }
  }
}
