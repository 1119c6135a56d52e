// This device's key, and the requests to the application's server. The page and the service worker share them.

import { createStore, get, set, update } from "idb-keyval";
import { Identity, indexedDbStore } from "waystation-client";

/** The user's path, such as `/alice/`. It keeps users apart when one browser plays several. */
export const HOME = new URL(".", location.href).pathname;

const REQUEST_TIMEOUT_MS = 10_000;
const keys = createStore(`${HOME}keys`, "keys");

export interface User {
  name: string;
  /** The ids of the user's mailboxes, which are public keys. There is one for each browser that has opened the chat. */
  devices: string[];
}

interface Session {
  name: string;
  urls: string[];
  token: string;
}

export async function loadIdentity(): Promise<Identity> {
  await update<string>("secret", (secret) => secret ?? Identity.generate().exportSecret(), keys);
  return Identity.fromSecret((await get<string>("secret", keys))!);
}

/** The user's name at the last sign-in, with which a page shows its history while the server is away. */
export function savedName(): Promise<string | undefined> {
  return get<string>("name", keys);
}

/** Returns the user's name, and the options that `connect` and `fetchWaiting` have in common. */
export async function signIn() {
  const identity = await loadIdentity();
  const openSession = () => request<Session>("PUT", `session?device=${identity.id}`);
  const token = async () => (await openSession()).token;
  const { name, urls } = await openSession();
  await set("name", name, keys);
  return { name, options: { urls, identity, token, store: indexedDbStore(`${HOME}mailbox`) } };
}

export function fetchUsers(): Promise<User[]> {
  return request("GET", "users");
}

async function request<Answer>(method: string, path: string): Promise<Answer> {
  const response = await fetch(path, { method, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  if (response.ok) return (await response.json()) as Answer;
  // The server gives its reasons as plain text, whereas a proxy in front of it answers with a whole page.
  const isPage = response.headers.get("Content-Type")?.startsWith("text/html");
  throw new Error(isPage ? `The server cannot be reached (status ${response.status}).` : await response.text());
}
