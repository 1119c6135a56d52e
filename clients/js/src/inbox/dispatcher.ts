/** Runs the application's handlers: in order for each sender, side by side for different ones, and until they pass. */

import { type Report, WaystationError } from "../errors.js";
import { backoff, deferred, type Deferred, type Timer } from "../time.js";

const LONGEST_BACKOFF_MS = 60_000;

interface Job {
  run: () => Promise<void>;
  /** Resolves with `true` when the job has passed, or with `false` when it or one before it has failed. */
  outcome: Deferred<boolean>;
}

interface Queue {
  jobs: Job[];
  failures: number;
  running?: Promise<void>;
  timer?: Timer;
}

export class Dispatcher {
  readonly #queues = new Map<string, Queue>();
  #isStopped = false;

  constructor(private readonly report: Report) {}

  add(sender: string, run: () => Promise<void>): void {
    const queue = this.#queues.get(sender) ?? { jobs: [], failures: 0 };
    this.#queues.set(sender, queue);
    queue.jobs.push({ run, outcome: deferred() });
    if (queue.jobs.length === 1) this.#start(sender, queue);
  }

  /** Waits for the jobs that are queued now, but not for retries. Returns whether all have passed. */
  async drained(): Promise<boolean> {
    const outcomes = [...this.#queues.values()].map(async (queue) => {
      return queue.failures === 0 && queue.jobs.at(-1)?.outcome.promise;
    });
    return !(await Promise.all(outcomes)).includes(false);
  }

  /** Starts no more jobs, and waits for those that run. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    const queues = [...this.#queues.values()];
    for (const queue of queues) clearTimeout(queue.timer);
    for (const queue of queues) await queue.running;
  }

  #start(sender: string, queue: Queue): void {
    const [job] = queue.jobs;
    if (!job) this.#queues.delete(sender);
    if (!job || this.#isStopped) return;
    const passed = (): void => {
      queue.failures = 0;
      queue.jobs.shift();
      job.outcome.resolve(true);
      this.#start(sender, queue);
    };
    queue.running = Promise.resolve().then(job.run).then(passed, (cause) => this.#retry(sender, queue, cause));
  }

  #retry(sender: string, queue: Queue, cause: unknown): void {
    if (this.#isStopped) return;
    this.report(new WaystationError("handler_failed", undefined, cause));
    for (const job of queue.jobs) {
      job.outcome.resolve(false);
      job.outcome = deferred();
    }
    queue.timer = setTimeout(() => this.#start(sender, queue), backoff(queue.failures++, LONGEST_BACKOFF_MS));
  }
}
