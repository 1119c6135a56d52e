// Who is in which chat, and which devices they have. A chat has the name of the other user, or that of the group.
//
// Whoever gets a device onto a user's list reads that user's messages, so each change of a list leaves a warning.

import { createStore, get, set } from "idb-keyval";

import { fetchUsers, HOME, type User } from "./account";
import * as history from "./history";

export const GROUP = "Everyone";

const store = createStore(`${HOME}directory`, "directory");
/** The store's other keys are the names of users, which are never empty. */
const LAST_USERS = "";

export class Directory {
  #users: User[] = [];

  constructor(readonly me: string, private readonly device: string) {}

  get chats(): string[] {
    return [...this.othersIn(GROUP).map(({ name }) => name), GROUP];
  }

  get myOtherDevices(): string[] {
    return this.#users.find(({ name }) => name === this.me)?.devices.filter((id) => id !== this.device) ?? [];
  }

  othersIn(chat: string): User[] {
    return this.#users.filter(({ name }) => name !== this.me && (chat === GROUP || chat === name));
  }

  devicesIn(chat: string): string[] {
    return this.othersIn(chat).flatMap((user) => user.devices);
  }

  /** Takes the lists of the last visit, and returns whether there was one. */
  async restore(): Promise<boolean> {
    this.#users = (await get<User[]>(LAST_USERS, store)) ?? [];
    return this.#users.length > 0;
  }

  /** The warnings are saved before the new lists are used. The lock keeps tabs from warning of one change twice. */
  async refresh(): Promise<void> {
    await navigator.locks.request(`${HOME}directory`, async () => {
      const users = await fetchUsers();
      for (const user of users) await this.#compare(user);
      if (JSON.stringify(users) !== JSON.stringify(this.#users)) await set(LAST_USERS, users, store);
      this.#users = users;
    });
  }

  /** An unknown device may be new, so the server is asked. This throws if it does not answer, which is not a "no". */
  async ownerOf(device: string): Promise<string | undefined> {
    const find = () => this.#users.find(({ devices }) => devices.includes(device))?.name;
    if (!find()) await this.refresh();
    return find();
  }

  /** The first devices that this browser sees of a user are taken on trust. */
  async #compare({ name, devices }: User): Promise<void> {
    const known = await get<string[]>(name, store);
    const added = devices.filter((id) => !known?.includes(id));
    const removed = known?.filter((id) => !devices.includes(id)) ?? [];
    if (added.length + removed.length === 0) return;
    const [chat, account] = name === this.me ? ["", "your account"] : [name, `${name}'s account`];
    const warn = (id: string, news: string) => {
      return history.warn(crypto.randomUUID(), chat, `The device ${id.slice(0, 8)} ${news} ${account}.`);
    };
    if (known) for (const id of added) await warn(id, "was added to");
    for (const id of removed) await warn(id, "was removed from");
    await set(name, devices, store);
  }
}
