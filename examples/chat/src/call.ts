// Video calls. Offer, answer and hangup are ordinary messages, so they are encrypted, and an offer wakes a closed page.

import type { Client } from "waystation-client";

import { GROUP } from "./directory";
import type { Content, Entry } from "./history";
import { element, openChat, showCall, showError, showName } from "./view";

const RING_MS = 60_000;
const GATHER_MS = 5000;

interface Call {
  id: string;
  chat: string;
  /** The other side's session description, if this is an incoming call. */
  offer?: string;
  peer: RTCPeerConnection;
  camera?: MediaStream;
  hasAnswer?: boolean;
  timeout: number;
}

export class Phone {
  #call?: Call;

  constructor(
    private readonly client: Client,
    private readonly post: (content: Content) => Promise<void>,
  ) {
    element("dial").onclick = () => this.#join(this.#open(openChat, `${Date.now()}-${crypto.randomUUID()}`));
    element("accept").onclick = () => this.#call && this.#join(this.#call);
    element("hangup").onclick = element("call").oncancel = () => this.#hangUp(this.#call);
  }

  /** Acts on the history, not on arriving messages, because the service worker or another tab may have got those. */
  follow(history: Entry[]): void {
    // A third user cannot interrupt a call.
    const entries = history.filter(({ chat }) => chat !== GROUP && chat === (this.#call?.chat ?? chat));
    const offer = entries.findLast(({ kind, status }) => kind === "offer" && status === "received");
    const isHandled = entries.some(({ kind, call }) => kind !== "offer" && call === offer?.call);
    const isRinging = offer && !isHandled && Date.now() - offer.time < RING_MS;
    // Ids begin with the time, so if both dial at once, the later call wins on both sides.
    if (isRinging && offer.call && offer.call > (this.#call?.id ?? "")) {
      this.#hangUp(this.#call);
      this.#open(offer.chat, offer.call, offer.text);
      showCall("ringing");
    }

    const call = this.#call;
    if (!call) return;
    const find = (kind: Entry["kind"]) => entries.find((entry) => entry.call === call.id && entry.kind === kind);
    const answer = find("answer");
    const isAnsweredElsewhere = answer && !call.camera;
    if (find("hangup") || isAnsweredElsewhere) {
      this.#close(call);
    } else if (answer && !call.offer && !call.hasAnswer) {
      call.hasAnswer = true;
      void call.peer.setRemoteDescription({ type: "answer", sdp: answer.text });
    }
  }

  #open(chat: string, id: string, offer?: string): Call {
    const peer = new RTCPeerConnection();
    const timeout = setTimeout(() => this.#hangUp(call, "Nobody answered."), RING_MS);
    const call: Call = { id, chat, offer, peer, timeout };
    showName(element("call"), chat);
    peer.ontrack = ({ streams }) => (element<HTMLVideoElement>("remote").srcObject = streams[0]);
    peer.onconnectionstatechange = () => {
      if (peer.connectionState === "failed") this.#hangUp(call, "The connection has failed.");
      if (peer.connectionState !== "connected") return;
      clearTimeout(call.timeout);
      showCall("connected");
    };
    this.#call = call;
    return call;
  }

  /** Switches the camera on, and sends this side's offer or answer. */
  async #join(call: Call): Promise<void> {
    const { id, chat, offer, peer } = call;
    showCall("connecting");
    try {
      // The policy sends all media through TURN. Without it, browsers that can reach each other do so directly.
      peer.setConfiguration({ ...(await this.client.turnCredentials()), iceTransportPolicy: "relay" });
      call.camera = await navigator.mediaDevices.getUserMedia({ audio: true, video: true });
      for (const track of call.camera.getTracks()) peer.addTrack(track, call.camera);
      element<HTMLVideoElement>("local").srcObject = call.camera;

      if (offer) await peer.setRemoteDescription({ type: "offer", sdp: offer });
      const text = await describe(peer);
      if (call === this.#call) await this.post({ chat, kind: offer ? "answer" : "offer", call: id, text });
    } catch (error) {
      // The call may have ended while the browser was asking for the camera.
      call.camera?.getTracks().forEach((track) => track.stop());
      this.#hangUp(call, error);
    }
  }

  #hangUp(call: Call | undefined, error?: unknown): void {
    if (!call || call !== this.#call) return;
    this.#close(call);
    if (error) showError(error);
    void this.post({ chat: call.chat, kind: "hangup", call: call.id });
  }

  #close({ peer, camera, timeout }: Call): void {
    this.#call = undefined;
    clearTimeout(timeout);
    peer.close();
    camera?.getTracks().forEach((track) => track.stop());
    showCall("over");
  }
}

/** Returns the session description with its candidates, so that one message each way sets the call up. */
async function describe(peer: RTCPeerConnection): Promise<string> {
  await peer.setLocalDescription();
  await new Promise<void>((resolve) => {
    peer.onicecandidate = ({ candidate }) => candidate ?? resolve();
    setTimeout(resolve, GATHER_MS);
  });
  const sdp = peer.localDescription?.sdp;
  if (!sdp?.includes("a=candidate")) throw new Error("The browser cannot reach the TURN server.");
  return sdp;
}
