// Who is in which chat, and which devices they have. A chat has the name of the other user, or that of the group.

import { fetchUsers, type User } from "./account";

export const GROUP = "Everyone";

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

  async refresh(): Promise<void> {
    this.#users = await fetchUsers();
  }

  /** An unknown device may be new, so the server is asked. This throws if it does not answer, which is not a "no". */
  async ownerOf(device: string): Promise<string | undefined> {
    const find = (users: User[]) => users.find(({ devices }) => devices.includes(device))?.name;
    return find(this.#users) ?? find(await fetchUsers());
  }
}
