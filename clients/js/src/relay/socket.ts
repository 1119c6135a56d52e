/** The WebSocket of the platform. Node uses the package `ws`: version 20 has no other, and later ones cannot be cut. */

let NodeSocket: typeof WebSocket | undefined;

/** Imports `ws` only under Node, so that a page needs neither the package nor a bundler. */
export async function loadSockets(): Promise<void> {
  if (globalThis.process?.versions?.node) NodeSocket = (await import("ws")).WebSocket as unknown as typeof WebSocket;
}

export function openSocket(url: string): WebSocket {
  return new (NodeSocket ?? WebSocket)(url);
}

/** Does not wait for the node's close frame, because a frozen node would then keep the process alive. */
export function destroySocket(socket: WebSocket & { terminate?(): void }): void {
  socket.close(1000);
  socket.terminate?.();
}
