"""One person plays all users of the chat in Chromium. Each step goes on with the conversation of those before it."""

import re
import shutil
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from playwright.sync_api import BrowserContext, Page, expect, sync_playwright

from report import Report
from until import until

TIMEOUT_SECONDS = 60
OPTIONS = ["--disable-gpu", "--no-proxy-server", "--use-fake-device-for-media-stream=fps=5"]
MAX_ENTRIES = 5000
BACKLOG_LINES = 2000
BACKLOG_SECONDS = 300
RING_MS = 60_000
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
    def __init__(self, context: BrowserContext, work: Path, alice: str, bob: str) -> None:
        self._context = context
        self._work = work
        self.alice = self.open(alice)
        expect(self.alice.get_by_placeholder("Waiting for Bob")).to_be_disabled()
        self.bob = self.open(bob)

    def open(self, url: str) -> Page:
        page = self._context.new_page()
        page.goto(url)
        expect(page.locator("#state")).to_have_text("connected")
        return page

    def messages_cross_two_nodes_and_stay_text(self) -> None:
        assert self.alice.get_attribute("#state", "title") != self.bob.get_attribute("#state", "title")
        for sender, recipient in ((self.alice, self.bob), (self.bob, self.alice)):
            _write(sender, "<b>Grüße</b>")
            expect(recipient.locator(".received")).to_contain_text("<b>Grüße</b>")

    def a_photo_arrives_scaled_down_and_another_file_is_refused(self) -> None:
        self.alice.locator("#photo").evaluate(PICK_PHOTO)
        expect(self.bob.locator(".received img")).to_have_js_property("naturalWidth", 1600)
        self.alice.set_input_files("#photo", __file__)
        expect(self.alice.get_by_role("alert")).to_contain_text("could not be decoded")

    def the_page_downloads_a_video_of_which_its_worker_has_told(self) -> None:
        self._close_bob()
        self.alice.locator("#photo").evaluate(PICK_VIDEO)
        expect(self.alice.locator(".video.sent progress")).to_have_js_property("position", 1)
        self._push_to_bob(expected="Video")
        self.bob = self.open(self.bob.url)
        expect(self.bob.locator(".received video")).to_have_js_property("videoWidth", 320)
        expect(self.bob.locator(".video progress")).to_have_js_property("position", 1)
        expect(self.bob.locator(".video progress")).to_be_hidden()

    def strange_and_malformed_messages_are_dropped_and_an_older_chats_photo_is_shown(self) -> None:
        before = self.bob.locator(".bubble").count()
        secret = self.alice.evaluate(USE_DATABASE, ["keys", "get", ["secret"]])
        self._run(SEND_ODD_MESSAGES, self.alice.url, secret)
        expect(self.bob.locator(".bubble").last).to_contain_text("Last")
        expect(self.bob.locator(".bubble")).to_have_count(before + 2)
        expect(self.bob.locator(".received img").last).to_have_js_property("naturalWidth", 1)
        expect(self.bob.locator(".bubble").last).to_have_attribute("data-chat", "Alice")

    def a_second_browser_loses_nothing_and_both_get_the_whole_chat(self) -> None:
        self._close_bob()
        _write(self.alice, "Before")
        with self._other_browser() as browser:
            laptop = browser.new_page()
            laptop.goto(self.alice.url)
            _write(laptop, "From the laptop")
            expect(self.alice.locator(".synced")).to_contain_text("From the laptop")
            _write(self.alice, "After")
            self.bob = self.open(self.bob.url)
            for text in ("Before", "From the laptop", "After"):
                expect(self.bob.locator(".received", has_text=text)).to_have_count(1)
            _write(self.bob, "To both")
            for page in (self.alice, laptop):
                expect(page.locator(".received").last).to_contain_text("To both")

    def both_users_are_warned_of_the_added_device(self) -> None:
        for page, account in ((self.alice, "your account"), (self.bob, "Alice's account")):
            expect(page.locator(".warning:visible")).to_contain_text([f"was added to {account}"])

    def the_group_sees_who_types_and_who_has_written(self) -> None:
        with self.open(self.alice.url.replace("alice", "carol")) as carol:
            for page in (carol, self.bob):
                page.get_by_role("button", name="Everyone").click()

            def bob_sees_her_type() -> bool:
                carol.press("#text", "x")
                return self.bob.text_content("#typing") == "Carol is typing…"

            until("Bob sees that Carol types", bob_sees_her_type, TIMEOUT_SECONDS)
            _write(carol, "Hello, all")
        expect(self.bob.locator(".bubble:visible")).to_contain_text("CarolHello, all")
        expect(self.bob.locator("#typing")).to_be_empty()
        expect(self.alice.locator(".unread")).to_have_text("Everyone")
        expect(self.alice.get_by_text("Hello, all")).to_be_hidden()

    def a_push_notifies_while_the_page_is_closed(self) -> None:
        self._close_bob()
        _write(self.alice, "Are you there?")
        self._push_to_bob(expected="Are you there?")
        self.bob = self.open(self.bob.url)
        expect(self.bob.locator(".received", has_text="Are you there?")).to_have_count(1)

    def a_call_reaches_a_closed_page_and_its_media_passes_the_turn_servers_of_both_nodes(self) -> None:
        self._close_bob()
        self.alice.click("#dial")
        expect(self.alice.locator(".offer.sent")).to_have_count(1)
        self._push_to_bob(expected="Video call")
        self.bob = self.open(self.bob.url)
        self.bob.click("#accept")
        servers = set()
        for page in (self.alice, self.bob):
            servers.add(until("media flows through TURN", partial(page.evaluate, MEDIA_ROUTE), TIMEOUT_SECONDS))
            expect(page.locator("#remote")).to_be_visible()
            expect(page.locator("#remote")).not_to_have_js_property("videoWidth", 0)
        assert len(servers) == 2, servers
        self.bob.click("#hangup")
        self._expect_no_call()

    def a_call_can_be_declined(self) -> None:
        self.bob.click("#dial")
        self.alice.click(".ringing #hangup")
        self._expect_no_call()

    def a_backlog_of_five_writers_is_shown_in_its_order(self) -> None:
        self._close_bob()
        self._run(WRITE_BACKLOG, self.alice.url, str(BACKLOG_LINES))
        self.bob = self.open(self.bob.url)
        lines = self.bob.locator(".bubble[data-chat=Everyone]")
        # The group had one line before.
        expect(lines).to_have_count(1 + BACKLOG_LINES, timeout=BACKLOG_SECONDS * 1000)
        shown = re.findall(r"\[(\d+)\]", "".join(lines.all_text_contents()))
        assert shown == [str(number) for number in range(BACKLOG_LINES)], shown

    def the_history_keeps_only_the_latest_entries(self) -> None:
        entry = {"kind": "text", "chat": "Carol", "time": 0, "status": "received"}
        entries = [{**entry, "id": f"{n}", "text": f"({n})", "position": n} for n in range(MAX_ENTRIES)]
        self.alice.evaluate(USE_DATABASE, ["entries", "clear", []])
        self.alice.evaluate(USE_DATABASE, ["entries", "put", *([entry, entry["id"]] for entry in entries)])
        self.alice.reload()
        _write(self.alice, "One more")
        expect(self.alice.locator("#messages > p[data-chat]")).to_have_count(MAX_ENTRIES)
        expect(self.alice.get_by_text("(0)")).to_have_count(0)
        expect(self.alice.get_by_text(f"({MAX_ENTRIES - 1})")).to_have_count(1)

    def an_unanswered_call_ends(self) -> None:
        self._context.clock.install()
        self.alice.click("#dial")
        expect(self.bob.locator("#accept")).to_be_visible()
        self._context.clock.fast_forward(RING_MS)
        self._expect_no_call()

    def _run(self, script: str, *arguments: str) -> None:
        command = ["node", "--input-type=module", "--eval", script, *arguments]
        subprocess.run(command, cwd=self._work / "examples/chat", check=True, timeout=BACKLOG_SECONDS)

    def _other_browser(self) -> BrowserContext:
        assert self._context.browser
        return self._context.browser.new_context()

    def _expect_no_call(self) -> None:
        for page in (self.alice, self.bob):
            expect(page.locator("#call")).to_be_hidden()
            assert page.evaluate(IS_CAMERA_OFF), "the camera is still on"

    def _close_bob(self) -> None:
        # The bell appears when the service worker is active.
        expect(self.bob.locator("#bell")).to_be_visible()
        self.bob.close()

    def _push_to_bob(self, expected: str) -> None:
        """Chromium subscribes only at Google's push service, so its DevTools deliver the push."""
        registrations: list[Any] = []
        records: list[Any] = []
        devtools = self._context.new_cdp_session(self.alice)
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


def _write(page: Page, text: str) -> None:
    page.fill("#text", text)
    page.press("#text", "Enter")
    expect(page.locator(".sent").last).to_contain_text(text)


def check(report: Report, work: Path, alice: str, bob: str) -> None:
    expect.set_options(timeout=TIMEOUT_SECONDS * 1000)
    # A context without a profile is a private window, which shows no notifications.
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch_persistent_context(
            work / "chat-profile", executable_path=shutil.which("chromium"), args=OPTIONS
        ) as context,
    ):
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        context.grant_permissions(["notifications", "camera", "microphone"])
        context.add_init_script(KEEP_LAST_PEER)
        context.add_init_script(STALL_LATER_REGISTRATIONS)
        chat = Conversation(context, work, alice, bob)
        for step in (
            chat.messages_cross_two_nodes_and_stay_text,
            chat.a_photo_arrives_scaled_down_and_another_file_is_refused,
            chat.the_page_downloads_a_video_of_which_its_worker_has_told,
            chat.strange_and_malformed_messages_are_dropped_and_an_older_chats_photo_is_shown,
            chat.a_second_browser_loses_nothing_and_both_get_the_whole_chat,
            chat.both_users_are_warned_of_the_added_device,
            chat.the_group_sees_who_types_and_who_has_written,
            chat.a_push_notifies_while_the_page_is_closed,
            chat.a_call_reaches_a_closed_page_and_its_media_passes_the_turn_servers_of_both_nodes,
            chat.a_call_can_be_declined,
            chat.a_backlog_of_five_writers_is_shown_in_its_order,
            chat.the_history_keeps_only_the_latest_entries,
            chat.an_unanswered_call_ends,
        ):
            with report.check(f"in Chromium's chat, {step.__name__.replace('_', ' ')}"):
                step()
