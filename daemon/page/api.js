// Calls of the node's HTTP routes, and the token that they carry.

/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */
/** @typedef {{route: string, name?: string, query?: Query, body?: object, key?: string}} Call */

/** A node answers within 10 s. */
const PATIENCE_MS = 12_000;
const TOKEN = "dsync-token";

export class Problem extends Error {
  /**
   * @param {number} status 0 if the node did not answer
   * @param {{detail: string, hint?: string | null, code?: string, outcome?: string}} answer
   */
  constructor(status, { detail, hint = null, code = "", outcome = "none" }) {
    super(detail);
    this.status = status;
    this.hint = hint;
    this.code = code;
    this.outcome = outcome;
  }
}

/** The token is the tab's alone, and goes with it. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (/** @type {string} */ text) => sessionStorage.setItem(TOKEN, text),
  forget: () => sessionStorage.removeItem(TOKEN),
};

/**
 * With `'` too, so that an address is safe between quotes in a shell.
 * @param {string} text
 */
export const encode = (text) => encodeURIComponent(text).replaceAll("'", "%27");

/**
 * What has a value, with `?` before it.
 * @param {Query} query
 */
export function queryText(query) {
  const given = Object.entries(query).filter(([, value]) => value !== null && value !== undefined && value !== "");
  return given.map(([name, value], at) => `${at ? "&" : "?"}${name}=${encode(String(value))}`).join("");
}

/**
 * It is relative to the page, which a proxy may serve below a path.
 * @param {Call} call
 */
export function address({ route, name, query = {} }) {
  return new URL(`v1/${route}${name === undefined ? "" : `/${encode(name)}`}${queryText(query)}`, location.href).href;
}

/**
 * The same call for a shell. It never has the token itself.
 * @param {Call} call
 * @param {string} [body]
 */
export function curl(call, body = call.body && JSON.stringify(call.body)) {
  const trust = token.get() ? ' --cacert dsync.pem -H "Authorization: Bearer $TOKEN"' : "";
  const data = body === undefined ? "" : ` -d '${body.replaceAll("'", "'\\''")}'`;
  return `curl${trust} -X POST '${address(call)}'${data}`;
}

/**
 * @param {"GET" | "POST"} method
 * @param {Call} call
 * @param {AbortController} [control]
 * @returns {Promise<any>}
 */
export async function send(method, call, control = new AbortController()) {
  if (call.name === "." || call.name === "..") {
    throw new Problem(400, { detail: `a browser cannot request the name ${call.name}`, hint: "use dsctl" });
  }
  const shown = token.get();
  const timer = setTimeout(() => control.abort(), PATIENCE_MS);
  /** @type {RequestInit} */
  const options = {
    method,
    headers: { ...(shown && { Authorization: `Bearer ${shown}` }), ...(call.key && { "Idempotency-Key": call.key }) },
    body: call.body ? JSON.stringify(call.body) : null,
    signal: control.signal,
  };
  try {
    const response = await fetch(address(call), options);
    // What is no JSON comes from a proxy that has lost the node.
    const answer = await response.json();
    if (response.ok) return answer;
    throw new Problem(response.status, answer);
  } catch (error) {
    throw error instanceof Problem ? error : new Problem(0, { detail: "the node does not answer", outcome: "unknown" });
  } finally {
    clearTimeout(timer);
  }
}
