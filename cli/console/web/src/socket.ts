// The page's one WebSocket, which carries all its calls. `src/session/mod.rs` of the server describes the messages.

import type { Failure } from "./shapes";

/** The server sends something every 10 s. */
const SILENCE_MAX_MS = 25_000;
const REQUEST_BYTES_MAX = 8 << 20;
export const CONNECT_MAX_MS = 10_000;
export const DISCONNECTED: Failure = { kind: "disconnected", message: "The console's server does not answer." };

export interface Reply {
  data?: unknown;
  failure?: Failure;
  end?: boolean;
}

let shared: Promise<Socket | Failure> | undefined;

/** Opens a socket unless there is one. */
export function connect(): Promise<Socket | Failure> {
  return (shared ??= open().then((opened) => {
    if (!(opened instanceof Socket)) shared = undefined;
    return opened;
  }));
}

async function open(): Promise<Socket | Failure> {
  const token = localStorage.getItem("token");
  try {
    // A browser hides why a handshake has failed, and delays the next ones. So a plain request asks first.
    const headers = { authorization: `Bearer ${token}` };
    const check = await fetch("/api/socket", { method: "POST", headers, signal: AbortSignal.timeout(CONNECT_MAX_MS) });
    if (!check.ok) return (await check.json()) as Failure;
    const wire = new WebSocket(`ws://${location.host}/api/socket`, ["qute", `token.${token}`]);
    const timer = setTimeout(() => wire.close(), CONNECT_MAX_MS);
    await new Promise((resolve) => (wire.onopen = wire.onclose = resolve));
    clearTimeout(timer);
    return wire.readyState === WebSocket.OPEN ? new Socket(wire) : DISCONNECTED;
  } catch {
    return DISCONNECTED;
  }
}

/** Its calls end with it: none is queued for the next socket, or repeated there. */
export class Socket {
  private readonly calls = new Map<number, (reply: Reply) => void>();
  private lastId = 0;
  private silence?: number;

  constructor(private readonly wire: WebSocket) {
    wire.onmessage = ({ data }) => this.receive(JSON.parse(data as string) as Reply & { id: number });
    wire.onclose = () => this.close();
    this.expectMessage();
  }

  /** Resolves to the last reply. That is the failure `DISCONNECTED` if the socket or the signal has ended the call. */
  call(
    verb: "watch" | "change" | "ping",
    body: object,
    signal: AbortSignal,
    each?: (reply: Reply) => void,
  ): Promise<Reply> {
    return new Promise((resolve) => {
      const id = ++this.lastId;
      const request = JSON.stringify({ id, verb, body });
      if (signal.aborted || this.wire.readyState !== WebSocket.OPEN) return resolve({ failure: DISCONNECTED });
      if (new TextEncoder().encode(request).length > REQUEST_BYTES_MAX) {
        return resolve({ failure: { kind: "other", message: "The request is larger than 8 MiB, and was not sent." } });
      }
      const finish = (reply: Reply): void => {
        this.calls.delete(id);
        signal.removeEventListener("abort", cancel);
        resolve(reply);
      };
      const cancel = (): void => {
        this.wire.send(JSON.stringify({ id, verb: "cancel" }));
        finish({ failure: DISCONNECTED });
      };
      signal.addEventListener("abort", cancel);
      this.calls.set(id, (reply) => (reply.end ? finish(reply) : each?.(reply)));
      this.wire.send(request);
    });
  }

  private receive(reply: Reply & { id: number }): void {
    // A hidden tab has no calls, and gives its socket back at the next heartbeat.
    if (reply.id === 0 && this.calls.size === 0) return this.close();
    this.expectMessage();
    if (!reply.end) this.wire.send(JSON.stringify({ id: reply.id, verb: "next" }));
    this.calls.get(reply.id)?.(reply);
  }

  private expectMessage(): void {
    clearTimeout(this.silence);
    this.silence = setTimeout(() => this.close(), SILENCE_MAX_MS);
  }

  /** Does not wait for the event `close`, which takes long if the server is silent. */
  private close(): void {
    shared = undefined;
    clearTimeout(this.silence);
    this.wire.onmessage = this.wire.onclose = null;
    this.wire.close();
    for (const call of this.calls.values()) call({ failure: DISCONNECTED, end: true });
  }
}
