/** The parts of js-libp2p 3 that the library uses, so that it depends on none of its packages. */

export interface PeerId {
  readonly type: string;
  toString(): string;
}

export interface PeerKey {
  readonly type: string;
  readonly raw: Uint8Array;
}

export interface Peer<Address> {
  readonly peerId: PeerId;
  dial(address: Address, options: { signal: AbortSignal; force?: boolean }): Promise<PeerConnection>;
  getConnections(remotePeer?: PeerId): PeerConnection[];
}

export interface PeerConnection {
  readonly remotePeer: PeerId;
  readonly status: string;
  readonly streams: readonly unknown[];
  newStream(protocol: string, options: { signal: AbortSignal }): Promise<PeerStream>;
  abort(error: Error): void;
}

export interface PeerStream {
  readonly remoteWriteStatus: string;
  readonly writeBufferLength: number;
  send(data: Uint8Array): boolean;
  abort(error: Error): void;
  addEventListener(type: "message", listener: (event: { data: { subarray(): Uint8Array } }) => void): void;
  addEventListener(type: "close", listener: (event: { error?: Error }) => void): void;
  addEventListener(type: "idle" | "remoteCloseWrite", listener: () => void): void;
}
