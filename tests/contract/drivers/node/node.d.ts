// The parts of Node's API that the Node client, its demo, its driver and its tests use. The usual package of
// these types comes only from npm, which the lints do not need otherwise. Web APIs come from "dom".

declare module "node:assert/strict" {
  const assert: {
    ok(value: unknown): void;
    deepEqual(actual: unknown, expected: unknown): void;
    throws(block: () => unknown, expected: object): void;
    rejects(promise: Promise<unknown>, expected: object): Promise<void>;
  };
  export default assert;
}

declare module "node:async_hooks" {
  export class AsyncLocalStorage<T> {
    run<R>(store: T, callback: () => R): R;
    getStore(): T | undefined;
  }
}

declare module "node:buffer" {
  export interface Buffer extends Uint8Array {
    toString(encoding?: "utf8" | "base64"): string;
  }
  export const Buffer: { from(data: string | Uint8Array, encoding?: "utf8" | "base64"): Buffer };
}

declare module "node:crypto" {
  export function randomUUID(): string;
}

declare module "node:events" {
  export function getEventListeners(target: EventTarget, event: string): unknown[];
}

declare module "node:fs" {
  export function existsSync(path: string): boolean;
  export function mkdirSync(path: string): void;
}

declare module "node:http" {
  interface Socket {
    readonly connecting: boolean;
    once(event: "connect" | "secureConnect", listener: () => void): this;
  }
  export interface IncomingMessage extends AsyncIterable<string> {
    statusCode?: number;
    url: string;
    headers: Record<string, string | undefined>;
    setEncoding(encoding: "utf8"): this;
  }
  interface ClientRequest {
    readonly reusedSocket: boolean;
    on(event: "socket", listener: (socket: Socket) => void): this;
    on(event: "response", listener: (response: IncomingMessage) => void): this;
    on(event: "error", listener: (error: Error) => void): this;
    end(body?: string): this;
  }
  interface RequestOptions {
    method?: string;
    path?: string;
    headers?: Record<string, string>;
    ca?: string;
    signal?: AbortSignal;
  }
  interface ServerResponse {
    writeHead(status: number, headers: Record<string, string>): this;
    end(body: string): this;
  }
  interface Server {
    listen(port: number, host: string, listener: () => void): this;
    address(): { port: number };
    close(): this;
  }
  export function createServer(listener: (request: IncomingMessage, response: ServerResponse) => void): Server;
  const http: { request(url: URL, options: RequestOptions): ClientRequest };
  export default http;
}

declare module "node:https" {
  export { default } from "node:http";
}

declare module "node:os" {
  export function hostname(): string;
}

declare module "node:process" {
  const process: {
    readonly pid: number;
    argv: string[];
    exitCode?: number;
    env: Record<string, string | undefined>;
    stdin: { destroy(): void };
    on(signal: "SIGINT" | "SIGTERM", listener: () => void): void;
  };
  export default process;
}

declare module "node:readline" {
  export function createInterface(options: { input: object }): AsyncIterable<string, undefined>;
}

declare module "node:stream/consumers" {
  export function text(stream: AsyncIterable<string>): Promise<string>;
}

declare module "node:test" {
  export interface TestContext {
    after(hook: () => void): void;
    mock: { method(object: object, name: string, body: () => void): { mock: { calls: { arguments: unknown[] }[] } } };
  }
  export function test(name: string, body: (context: TestContext) => Promise<void>): void;
}

declare module "node:timers/promises" {
  export function setTimeout<T>(delay: number, value: T, options?: { signal?: AbortSignal }): Promise<T>;
}

declare module "node:util" {
  export function format(value: unknown): string;
}
