// The page: it connects to the relay, and gives each control its job.

import { connect, type Client, type Message } from "waystation-client";

import { signIn } from "./account";
import { Phone } from "./call";
import { Directory } from "./directory";
import * as history from "./history";
import { Media } from "./media";
import { receive, send, track } from "./messages";
import * as typing from "./typing";
import { element, openChat, showChats, showError, showHistory, showState, showTypists } from "./view";

const DIRECTORY_REFRESH_MS = 2000;
const MAX_PHOTO_PIXELS = 1600;

async function main(): Promise<void> {
  const { name, options } = await signIn();
  const directory = new Directory(name, options.identity.id);
  await directory.refresh();
  showChats(directory);

  const onMessage = (message: Message) => receiveAndNotify(directory, message);
  const handlers = { onMessage, onAttachment: onMessage, onRestored: track, onState: showState, onError: showError };
  const client = connect({ ...options, ...handlers });
  const post = (content: history.Content) => send(client, directory, content);
  const phone = new Phone(client, post);
  const media = new Media(client, directory);
  setUpComposer(post, media);
  element("text").oninput = () => typing.announce(client, directory, openChat);
  typing.watch(showTypists);
  void setUpNotifications(client);
  await history.watch((entries) => {
    showHistory(entries);
    phone.follow(entries);
    media.follow(entries);
  });

  // Users and devices may join later. While the server is down, the last list stays in use.
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, DIRECTORY_REFRESH_MS));
    await directory.refresh().catch(() => undefined);
    showChats(directory);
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

function setUpComposer(post: (content: history.Content) => Promise<void>, media: Media): void {
  const field = element<HTMLInputElement>("text");
  element("composer").onsubmit = async (event) => {
    event.preventDefault();
    const text = field.value.trim();
    field.value = "";
    if (text) await post({ chat: openChat, kind: "text", text });
  };

  const picker = element<HTMLInputElement>("photo");
  element("attach").onclick = () => picker.click();
  picker.onchange = async () => {
    const file = picker.files?.[0];
    picker.value = "";
    if (file?.type.startsWith("video/")) await media.send(openChat, "video", file);
    else if (file) await media.send(openChat, "photo", await shrink(file));
  };
}

/** Drawing a photo anew also removes its metadata, such as the place where it was taken. */
async function shrink(file: File): Promise<Blob> {
  const image = await createImageBitmap(file);
  const scale = Math.min(1, MAX_PHOTO_PIXELS / Math.max(image.width, image.height));
  const canvas = new OffscreenCanvas(Math.ceil(image.width * scale), Math.ceil(image.height * scale));
  // JPEG has no transparency, and would turn it black.
  const context = Object.assign(canvas.getContext("2d")!, { fillStyle: "white" });
  context.fillRect(0, 0, canvas.width, canvas.height);
  context.drawImage(image, 0, 0, canvas.width, canvas.height);
  return canvas.convertToBlob({ type: "image/jpeg", quality: 0.85 });
}

addEventListener("unhandledrejection", ({ reason }) => showError(reason));
void main();
