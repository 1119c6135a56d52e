// Draws the page. Everything that a user has written goes in as text, never as HTML.

import type { State } from "waystation-client";

import { HOME } from "./account";
import { type Directory, GROUP } from "./directory";
import type { Entry } from "./history";
import type { Notice } from "./typing";
import { markRead, unreadIn } from "./unread";

const STATUS = { sending: " · Sending…", sent: " ✓", failed: " · Not sent", received: "", synced: "", warning: "" };
const CALL_STATUS = { ringing: "Incoming video call", connecting: "Calling…", connected: "Connected", over: "" };
const bubbles = new Map<string, HTMLElement>();
/** The entry that each bubble shows now, so that only changes are drawn. */
const shown = new WeakMap<HTMLElement, Entry>();
const DATE = { month: "short", day: "numeric", hour: "numeric", minute: "2-digit" } as const;
const thisYear = new Intl.DateTimeFormat([], DATE);
const otherYear = new Intl.DateTimeFormat([], { ...DATE, year: "numeric" });
const ERROR_MS = 6000;
const OPEN_CHAT = `${HOME}chat`;
const tabs = new Map<string, HTMLElement>();
let lastTypists: Notice[] = [];
let lastEntries: Entry[] = [];
/** Whether the open chat has yet to be scrolled to where its reader goes on. */
let isJustOpened = false;
let errorTimer: ReturnType<typeof setTimeout> | undefined;

export let openChat = "";

export function element<Kind extends HTMLElement>(id: string): Kind {
  return document.getElementById(id) as Kind;
}

export function showChats(directory: Directory): void {
  if (tabs.size === 0) setUpNavigation(directory);
  if (!openChat) open(directory.chats.find((chat) => chat === sessionStorage.getItem(OPEN_CHAT)) ?? directory.chats[0]);
  document.title = `${directory.me} · Waystation Chat`;
  element("me").textContent = directory.me;
  showName(document.querySelector("header")!, openChat);
  for (const [chat, tab] of tabs) tab.ariaCurrent = String(chat === openChat);
  for (const bubble of bubbles.values()) bubble.hidden = !isInOpenChat(shown.get(bubble)!);
  showUnread();

  const members = directory.othersIn(openChat);
  const devices = directory.devicesIn(openChat).length;
  const names = openChat === GROUP ? `${members.map(({ name }) => name).join(", ")} · ` : "";
  element("members").textContent = `${names}${devices} ${devices === 1 ? "device" : "devices"}`;
  showTypists(lastTypists);
  // A user without a device has no mailbox, and would never get the message.
  const absent = members.find((user) => user.devices.length === 0)?.name;
  element<HTMLTextAreaElement>("text").placeholder = absent ? `Waiting for ${absent} to join…` : `Message ${openChat}`;
  for (const id of ["dial", "attach", "text", "send"]) element(id).toggleAttribute("disabled", Boolean(absent));
  element("dial").hidden = openChat === GROUP;
}

function open(chat: string): void {
  openChat = chat;
  isJustOpened = true;
  sessionStorage.setItem(OPEN_CHAT, chat);
  dispatchEvent(new Event("chatchange"));
}

/** Other chats get a dot for their unread messages, and the open one a button that leads to them. */
function showUnread(): void {
  if (isJustOpened && lastEntries.length > 0) {
    isJustOpened = false;
    scrollToNews();
  }
  markRead(openChat, lastEntries, isInView);
  const hasNews = (chat: string) => unreadIn(chat, lastEntries).length > 0;
  for (const [chat, tab] of tabs) tab.classList.toggle("unread", chat !== openChat && hasNews(chat));
  element("news").hidden = !hasNews(openChat);
}

/** Goes to the first unread message of the open chat, or else to its end. */
function scrollToNews(): void {
  const [first] = unreadIn(openChat, lastEntries);
  if (first) bubbles.get(first.id)!.scrollIntoView();
  else element("conversation").scrollTo(0, 0);
}

function isInView({ id }: Entry): boolean {
  const bubble = bubbles.get(id)!.getBoundingClientRect();
  const view = element("conversation").getBoundingClientRect();
  return bubble.bottom > view.top && bubble.top < view.bottom;
}

/** A warning about a user also concerns the group, and one about this user concerns every chat. */
function isInOpenChat({ chat, status }: Entry): boolean {
  return chat === openChat || (status === "warning" && (!chat || openChat === GROUP));
}

function setUpNavigation(directory: Directory): void {
  for (const chat of directory.chats) addTab(directory, chat);
  element("conversation").onscroll = showUnread;
  element("news").onclick = scrollToNews;
}

function addTab(directory: Directory, chat: string): void {
  const tab = Object.assign(document.createElement("button"), { textContent: chat });
  tab.onclick = () => {
    open(chat);
    showChats(directory);
  };
  tabs.set(chat, tab);
  element("chats").append(tab);
}

export function showName(within: Element, name: string): void {
  within.querySelector(".name")!.textContent = name;
  within.querySelector(".avatar")!.textContent = name[0];
}

export function showTypists(typists: Notice[]): void {
  lastTypists = typists;
  const names = typists.filter(({ chat }) => chat === openChat).map(({ author }) => author).sort();
  element("typing").textContent = names[0] ? `${names.join(" and ")} ${names[1] ? "are" : "is"} typing…` : "";
}

export function showState({ status, url, error }: State): void {
  const state = element("state");
  state.className = state.textContent = status;
  state.title = status === "connected" ? `${url}` : (error?.message ?? "");
}

/** What lasts is shown by the state or at its message, so the banner ends by itself. */
export function showError(error: unknown): void {
  const text = error instanceof Error ? error.message : String(error);
  // The start of an id is enough to tell one device from another.
  element("error").textContent = text.replaceAll(/\b([0-9a-f]{8})[0-9a-f]{56}\b/g, "$1…");
  element("error").hidden = false;
  clearTimeout(errorTimer);
  errorTimer = setTimeout(() => (element("error").hidden = true), ERROR_MS);
}

export function showCall(phase: keyof typeof CALL_STATUS): void {
  const dialog = element<HTMLDialogElement>("call");
  dialog.className = phase;
  element("call-status").textContent = CALL_STATUS[phase];
  if (phase === "over") dialog.close();
  else dialog.showModal();
}

export function showHistory(entries: Entry[]): void {
  let previous: Element | undefined;
  for (const entry of entries) {
    if (entry.kind === "answer" || entry.kind === "hangup") continue;
    let bubble = bubbles.get(entry.id);
    // A message that was written earlier than others may arrive after them.
    if (!bubble && previous) previous.after((bubble = newBubble(entry)));
    else if (!bubble) element("messages").prepend((bubble = newBubble(entry)));
    previous = bubble;
    if (shown.get(bubble) === entry) continue;
    shown.set(bubble, entry);
    bubble.className = entry.status === "warning" ? "warning" : `bubble ${entry.kind} ${entry.status}`;
    if (entry.kind === "photo" || entry.kind === "video") showMedia(bubble, entry);
    const date = new Date(new Date(entry.time).getTime() || 0);
    const format = date.getFullYear() === new Date().getFullYear() ? thisYear : otherYear;
    bubble.lastElementChild!.textContent = format.format(date) + STATUS[entry.status];
  }
  const ids = new Set(entries.map(({ id }) => id));
  for (const [id, bubble] of bubbles) {
    if (ids.has(id)) continue;
    URL.revokeObjectURL(bubble.querySelector<HTMLImageElement>("img, video")?.src ?? "");
    bubble.remove();
    bubbles.delete(id);
  }
  lastEntries = entries;
  showUnread();
}

export function showProgress(id: string, value: number, max: number): void {
  Object.assign(bubbles.get(id)?.querySelector("progress") ?? {}, { max, value });
}

function showMedia(bubble: HTMLElement, { kind, photo, media = photo, original, handle, status }: Entry): void {
  const label = kind === "photo" ? "Photo" : "Video";
  bubble.querySelector("progress")!.hidden = !handle && status !== "sending";
  const placeholder = bubble.querySelector("span");
  if (!placeholder) return;
  placeholder.textContent = handle || original ? label : `${label} not available`;
  if (!media) return;
  const src = URL.createObjectURL(media);
  if (kind === "photo") placeholder.replaceWith(Object.assign(new Image(), { src, alt: label }));
  else placeholder.replaceWith(Object.assign(document.createElement("video"), { src, controls: true }));
}

function newBubble(entry: Entry): HTMLElement {
  const { id, chat, author, kind, text = "", status } = entry;
  // The words decide a bubble's direction. Its name and its time have their own, and so do not count.
  const create = (tag: string) => Object.assign(document.createElement(tag), { dir: "auto" });
  const bubble = create("p");
  bubble.dataset.chat = chat;
  bubble.hidden = !isInOpenChat(entry);
  if (status === "received" && chat === GROUP) bubble.appendChild(create("b")).append(author);
  if (/photo|video/.test(kind)) bubble.append(document.createElement("span"), document.createElement("progress"));
  else bubble.append(kind === "offer" ? "Video call" : text);
  bubble.append(create("small"));
  bubbles.set(id, bubble);
  if (status === "sending") element("conversation").scrollTo(0, 0);
  return bubble;
}
