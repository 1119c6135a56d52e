// The field for text, and the button for photos and videos.

import { HOME } from "./account";
import { write } from "./messages";
import { element, openChat, showError } from "./view";

const MAX_PHOTO_PIXELS = 1600;

export function setUpComposer(author: string): void {
  const [form, field] = [element<HTMLFormElement>("composer"), element<HTMLTextAreaElement>("text")];
  // A photo takes a moment to shrink, and its caption must not overtake it.
  let last = Promise.resolve();
  const inTurn = (step: () => Promise<void>) => (last = last.then(step).catch(showError));

  // Each chat has its own draft, which stays with this tab across a reload.
  const draftOf = (chat: string) => `${HOME}draft ${chat}`;
  field.oninput = () => sessionStorage.setItem(draftOf(openChat), field.value);
  addEventListener("chatchange", () => (field.value = sessionStorage.getItem(draftOf(openChat)) ?? ""));

  field.onkeydown = (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    form.requestSubmit();
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    const [chat, draft, text] = [openChat, field.value, field.value.trim()];
    field.value = "";
    void inTurn(async () => {
      if (text) await write(author, { chat, kind: "text", text });
      // Until now, a reload would have brought the text back as a draft.
      if (sessionStorage.getItem(draftOf(chat)) === draft) sessionStorage.removeItem(draftOf(chat));
    });
  };

  const picker = element<HTMLInputElement>("photo");
  element("attach").onclick = () => picker.click();
  picker.onchange = () => {
    const [chat, file] = [openChat, picker.files?.[0]];
    picker.value = "";
    if (file?.type.startsWith("video/")) void inTurn(() => write(author, { chat, kind: "video", media: file }));
    else if (file) void inTurn(async () => write(author, { chat, kind: "photo", media: await shrink(file) }));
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
