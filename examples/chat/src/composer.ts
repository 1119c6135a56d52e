// The field for text, and the button for photos and videos.

import { HOME } from "./account";
import * as history from "./history";
import { type Draft, write } from "./messages";
import { element, openChat, showError } from "./view";

/** The history takes a moment to save a message. Until then it is kept here too, where saving takes no time. */
const UNSAVED = `${HOME}unsaved`;

type Unsaved = history.Content & { id: string };

export function setUpComposer(author: string): void {
  const form = element<HTMLFormElement>("composer");
  const field = element<HTMLTextAreaElement>("text");

  // A large file takes longer to save than its caption, which must not overtake it.
  let last = Promise.resolve();
  function save(draft: Draft & Unsaved): void {
    const forget = () => keepUnsaved(unsaved().filter(({ id }) => id !== draft.id));
    last = last.then(() => write(author, draft)).catch(showError).then(forget);
  }

  function send(content: history.Content, file?: Pick<Draft, "media" | "original">): void {
    const message = { ...content, id: crypto.randomUUID() };
    save({ ...message, ...file });
    keepUnsaved([...unsaved(), message]);
  }

  // If a reload has come too soon even for that, a text is still sent, and a file is shown as not sent.
  for (const message of unsaved()) save({ ...message, status: message.kind === "text" ? "sending" : "failed" });

  // Each chat has its own draft, which stays with this tab across a reload.
  const draftOf = (chat: string) => `${HOME}draft ${chat}`;
  field.oninput = () => sessionStorage.setItem(draftOf(openChat), field.value);
  addEventListener("chatchange", () => (field.value = sessionStorage.getItem(draftOf(openChat)) ?? ""));

  field.onkeydown = (event) => {
    // The keyboard of a phone has no Shift+Enter, so there Enter breaks the line and only the button sends.
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || matchMedia("(pointer: coarse)").matches) return;
    event.preventDefault();
    form.requestSubmit();
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    // Blank lines at either end go, and the first line keeps its indentation.
    const text = field.value.trimEnd().replace(/^\s*\n/, "");
    if (text) send({ chat: openChat, kind: "text", text });
    field.value = "";
    sessionStorage.removeItem(draftOf(openChat));
  };

  const picker = element<HTMLInputElement>("photo");
  element("attach").onclick = () => picker.click();
  picker.onchange = () => {
    const file = picker.files?.[0];
    picker.value = "";
    if (file?.type.startsWith("video/")) send({ chat: openChat, kind: "video" }, { media: file });
    else if (file) send({ chat: openChat, kind: "photo" }, { original: file });
  };
}

function unsaved(): Unsaved[] {
  return JSON.parse(sessionStorage.getItem(UNSAVED) ?? "[]") as Unsaved[];
}

function keepUnsaved(messages: Unsaved[]): void {
  sessionStorage.setItem(UNSAVED, JSON.stringify(messages));
}
