"""One person plays all users of the chat in Chromium. The scripts here run in its pages, or in Node."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from playwright.sync_api import BrowserContext, Page, expect, sync_playwright

from tests.harness.tools import installed
from tests.harness.until import until

TIMEOUT_SECONDS = 60
OPTIONS = ["--disable-gpu", "--no-proxy-server", "--use-fake-device-for-media-stream=fps=5"]
BACKLOG_SECONDS = 300
KEEP_LAST_PEER = """window.RTCPeerConnection = class extends RTCPeerConnection {
    constructor(...options) { super(...options); window.peer = this; }
}"""
# Chromium can keep a registration waiting behind its check for updates, so a page with a worker must not depend on it.
STALL_LATER_REGISTRATIONS = """if (navigator.serviceWorker?.controller) {
    navigator.serviceWorker.register = () => new Promise(() => {});
}"""
# Returns the TURN server in use, once sound has arrived and pictures have been decoded.
MEDIA_ROUTE = """async () => {
    const stats = await peer.getStats();
    const find = (type, kind) => [...stats.values()].find((entry) => entry.type === type && entry.kind === kind);
    if (!(find("inbound-rtp", "video")?.framesDecoded > 2 && find("inbound-rtp", "audio")?.packetsReceived)) return;
    const candidate = stats.get(stats.get(find("transport").selectedCandidatePairId).localCandidateId);
    return candidate.candidateType === "relay" && candidate.url.split("?")[0];
}"""
IS_CAMERA_OFF = "(local.srcObject?.getTracks() ?? []).every((track) => track.readyState === 'ended')"
PICK_PHOTO = """async (picker) => {
    const canvas = new OffscreenCanvas(3200, 1000);
    canvas.getContext("2d").fillRect(0, 0, 1600, 1000);
    const transfer = new DataTransfer();
    transfer.items.add(new File([await canvas.convertToBlob()], "wide.png"));
    picker.files = transfer.files;
    picker.dispatchEvent(new Event("change"));
}"""
PICK_VIDEO = """async (picker) => {
    const camera = await navigator.mediaDevices.getUserMedia({ video: { width: 320, height: 240 } });
    const [recorder, parts] = [new MediaRecorder(camera), []];
    recorder.ondataavailable = ({ data }) => parts.push(data) && new Blob(parts).size > 5000 && recorder.stop();
    await new Promise((resolve) => Object.assign(recorder, { onstop: resolve }).start(100));
    camera.getTracks().forEach((track) => track.stop());
    const transfer = new DataTransfer();
    transfer.items.add(new File(parts, "clip.webm", { type: "video/webm" }));
    picker.files = transfer.files;
    picker.dispatchEvent(new Event("change"));
}"""
USE_DATABASE = """async ([name, method, ...calls]) => {
    const done = (request) => new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
    const database = await done(indexedDB.open(location.pathname + name));
    const store = database.transaction(name, "readwrite").objectStore(name);
    return (await Promise.all(calls.map((values) => done(store[method](...values)))))[0];
}"""
SEND_ODD_MESSAGES = """
import { connect, Identity } from "waystation-client";
const [page, secret] = process.argv.slice(1);
const alice = Identity.fromSecret(secret);
const { urls, token } = await (await fetch(`${page}session?device=${alice.id}`, { method: "PUT" })).json();
const [, { devices: [device] }] = await (await fetch(`${page}users`)).json();
const text = (text) => JSON.stringify({ kind: "text", chat: "Carol", time: 0, text }) + "\\n";
const malformed = ["no JSON", "null\\n", '{"kind":"poll"}\\n', text({ toString: 1 })];
const pixel = Buffer.from("R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7", "base64");
const fromAlice = [...malformed, Buffer.concat([Buffer.from('{"kind":"photo","time":0}\\n'), pixel]), text("Last")];
for (const [identity, messages] of [[Identity.generate(), [text("Odd")]], [alice, fromAlice]]) {
    const client = connect({ urls, token, identity });
    await client.sendAttachment([device], new Blob(["file"]), { data: text("No photo") });
    for (const message of messages) await client.send(device, message);
    await client.close();
}
"""
# Five new devices take turns, in runs of different lengths. Each line is stored before another writer's next one.
WRITE_BACKLOG = """
import { connect, Identity } from "waystation-client";
const [page, count] = process.argv.slice(1);
const [, { devices: [device] }] = await (await fetch(`${page}users`)).json();
const writers = [];
for (const user of ["alice", "alice", "alice", "carol", "carol"]) {
    const identity = Identity.generate();
    const session = await fetch(new URL(`/${user}/session?device=${identity.id}`, page), { method: "PUT" });
    const { urls, token } = await session.json();
    writers.push(connect({ urls, token, identity }));
}
const line = (text) => JSON.stringify({ kind: "text", chat: "Everyone", time: 0, text }) + "\\n";
for (let turn = 0, next = 0; next < count; turn++) {
    const run = Array.from({ length: Math.min(1 + turn % 7, count - next) }, () => line(`[${next++}]`));
    await Promise.all(run.map((data) => writers[turn % 5].send(device, data, { wake: false })));
    for (const storedAt = Date.now(); Date.now() === storedAt;);
}
await Promise.all(writers.map((client) => client.close()));
"""


class Conversation:
    def __init__(self, context: BrowserContext, clone: Path, alice: str, bob: str) -> None:
        self.context = context
        self._clone = clone
        self.alice = self.open(alice)
        expect(self.alice.get_by_placeholder("Waiting for Bob")).to_be_disabled()
        self.bob = self.open(bob)

    def open(self, url: str) -> Page:
        page = self.context.new_page()
        page.goto(url)
        expect(page.locator("#state")).to_have_text("connected")
        return page

    def run(self, script: str, *arguments: str) -> None:
        command = ["node", "--input-type=module", "--eval", script, *arguments]
        subprocess.run(command, cwd=self._clone / "examples/chat", check=True, timeout=BACKLOG_SECONDS)

    def other_browser(self) -> BrowserContext:
        assert self.context.browser
        return self.context.browser.new_context()

    def expect_no_call(self) -> None:
        for page in (self.alice, self.bob):
            expect(page.locator("#call")).to_be_hidden()
            assert page.evaluate(IS_CAMERA_OFF), "the camera is still on"

    def close_bob(self) -> None:
        # The bell appears when the service worker is active.
        expect(self.bob.locator("#bell")).to_be_visible()
        self.bob.close()

    def push_to_bob(self, expected: str) -> None:
        """Chromium subscribes only at Google's push service, so its DevTools deliver the push."""
        registrations: list[Any] = []
        records: list[Any] = []
        devtools = self.context.new_cdp_session(self.alice)
        devtools.on("ServiceWorker.workerRegistrationUpdated", lambda news: registrations.extend(news["registrations"]))
        devtools.on(
            "BackgroundService.backgroundServiceEventReceived",
            lambda news: records.append(news["backgroundServiceEvent"]["eventMetadata"]),
        )
        devtools.send("BackgroundService.setRecording", {"service": "notifications", "shouldRecord": True})
        devtools.send("BackgroundService.startObserving", {"service": "notifications"})
        devtools.send("ServiceWorker.enable")
        devtools.send("ServiceWorker.stopAllWorkers")

        scope = self.bob.url
        bobs = self._until("Bob has a worker", lambda: [one for one in registrations if one["scopeURL"] == scope])
        push = {"origin": scope, "registrationId": bobs[0]["registrationId"], "data": '{"type":"MailWaiting"}'}
        devtools.send("ServiceWorker.deliverPushMessage", push)
        wanted = [{"key": "Body", "value": expected}, {"key": "Title", "value": "Alice"}]
        self._until(f"Bob is notified of {expected!r}", lambda: any(all(x in one for x in wanted) for one in records))
        devtools.detach()

    def _until(self, what: str, condition: Callable[[], Any]) -> Any:
        """Playwright hands events over only during its own calls, so this keeps making one."""
        return until(what, lambda: self.alice.title() and condition(), TIMEOUT_SECONDS)


def write(page: Page, text: str) -> None:
    page.fill("#text", text)
    page.press("#text", "Enter")
    expect(page.locator(".sent").last).to_contain_text(text)


@contextmanager
def in_chromium(clone: Path, profile: Path, alice: str, bob: str) -> Iterator[Conversation]:
    expect.set_options(timeout=TIMEOUT_SECONDS * 1000)
    # A context without a profile is a private window, which shows no notifications.
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch_persistent_context(
            profile, executable_path=installed("chromium"), args=OPTIONS
        ) as context,
    ):
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        context.grant_permissions(["notifications", "camera", "microphone"])
        context.add_init_script(KEEP_LAST_PEER)
        context.add_init_script(STALL_LATER_REGISTRATIONS)
        yield Conversation(context, clone, alice, bob)
