// The page: it connects to the relay, and gives each control its job.

import { connect, type Client, type Message } from "waystation-client";

import { loadIdentity, savedName, signIn } from "./account";
import { Phone } from "./call";
import { setUpComposer } from "./composer";
import { Directory } from "./directory";
import * as history from "./history";
import { Media } from "./media";
import { receive, write } from "./messages";
import { Outgoing } from "./outgoing";
import * as photos from "./photos";
import { pause, retry } from "./retry";
import * as typing from "./typing";
import { element, openChat, showChats, showError, showHistory, showState, showTypists } from "./view";

const DIRECTORY_REFRESH_MS = 2000;

async function main(): Promise<void> {
  // After the first visit, a page that has loaded lets its user read and write without the server and the relay.
  const name = (await savedName()) ?? (await retry(signIn)).name;
  const directory = new Directory(name, (await loadIdentity()).id);
  if (!(await directory.restore())) await retry(() => directory.refresh());
  setUpComposer(name);
  showChats(directory);
  await history.load();
  history.watch(showHistory);
  history.watch(photos.follow);

  const { options } = await retry(signIn);
  await retry(() => directory.refresh());
  const onMessage = (message: Message) => receiveAndNotify(directory, message);
  const client = connect({
    ...options,
    onMessage,
    onAttachment: onMessage,
    onSettled: ({ id, error }) => history.settle(id, !error),
    onState(state) {
      showState(state);
      outgoing.follow();
    },
    // The library keeps asking for a token while the server is away, and the state shows if that matters.
    onError: (error) => error.reason === "token_failed" || showError(error),
  });
  const outgoing = new Outgoing(client, directory);
  const phone = new Phone(client, (content) => write(name, content));
  for (const part of [outgoing, phone, new Media(client)]) history.watch((entries) => part.follow(entries));
  element("text").addEventListener("input", () => typing.announce(client, directory, openChat));
  typing.watch(showTypists);
  void setUpNotifications(client);

  // Users and devices may join later. While the server is down, the last list stays in use.
  for (;;) {
    showChats(directory);
    await pause(DIRECTORY_REFRESH_MS);
    await directory.refresh().catch(() => undefined);
  }
}

async function receiveAndNotify(directory: Directory, message: Message): Promise<void> {
  const notification = await receive(directory, message);
  // A tab in the background acknowledges its messages, so no push comes for them.
  if (notification && document.hidden && globalThis.Notification?.permission === "granted") {
    const registration = await navigator.serviceWorker.getRegistration();
    void registration?.showNotification(notification.title, { body: notification.body });
  }
}

async function setUpNotifications(client: Client): Promise<void> {
  if (!("serviceWorker" in navigator && "PushManager" in window)) return;
  // On a later visit this can queue behind the browser's slow check for updates, while the worker is ready at once.
  void navigator.serviceWorker.register("worker.js");
  const registration = await navigator.serviceWorker.ready;
  const bell = element("bell");

  async function turnOn(): Promise<void> {
    if ((await Notification.requestPermission()) !== "granted") throw new Error("The browser blocks notifications.");
    await client.subscribeToPush(registration);
    bell.ariaPressed = "true";
  }

  async function turnOff(): Promise<void> {
    await client.unsubscribeFromPush();
    bell.ariaPressed = "false";
  }

  bell.onclick = () => (bell.ariaPressed === "true" ? turnOff() : turnOn());
  bell.hidden = false;
  // A subscription expires at the relay, so each visit renews it.
  if (await registration.pushManager.getSubscription()) await turnOn();
}

addEventListener("unhandledrejection", ({ reason }) => showError(reason));
void main();
