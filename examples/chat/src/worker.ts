// The service worker. A push says only that mail waits, so the worker fetches and decrypts the messages itself.

import { fetchWaiting, type Message } from "waystation-client";

import { HOME, signIn } from "./account";
import { Directory } from "./directory";
import { receive } from "./messages";

declare const self: ServiceWorkerGlobalScope;

self.addEventListener("install", (event) => event.waitUntil(self.skipWaiting()));
self.addEventListener("push", (event) => event.waitUntil(fetchAndNotify()));
self.addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(openChat());
});

async function fetchAndNotify(): Promise<void> {
  // Browsers expect a notification for every push, so there is one even if nothing could be fetched.
  let latest = { title: "Waystation Chat", body: "Open the chat to see what is new." };
  try {
    const { name, options } = await signIn();
    const directory = new Directory(name, options.identity.id);
    await directory.refresh();
    const onMessage = async (message: Message) => {
      latest = (await receive(directory, message)) ?? latest;
    };
    await fetchWaiting({ ...options, onMessage, onAttachment: onMessage });
  } finally {
    await self.registration.showNotification(latest.title, { body: latest.body });
  }
}

async function openChat(): Promise<void> {
  const windows = await self.clients.matchAll({ type: "window", includeUncontrolled: true });
  const chat = windows.find(({ url }) => url.startsWith(self.registration.scope));
  await (chat ? chat.focus() : self.clients.openWindow(HOME));
}
