// Where on the page one is. It is all in the address, so that it can be sent to a colleague: #/queues/mails?state=dead

import { encode, queryText } from "./api.js";

/** @typedef {{section: string, name: string, query: Record<string, string>}} Place */

/** @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    // It was typed, and its % stands for itself.
    return text;
  }
}

/** @returns {Place} */
export function here() {
  const [, section = "", name = "", query] = /^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { section, name: decoded(name), query: Object.fromEntries(new URLSearchParams(query)) };
}

/**
 * @param {string} section
 * @param {string} [name]
 * @param {import("./api.js").Query} [query]
 */
export function href(section, name = "", query = {}) {
  return `#/${section}${name && `/${encode(name).replaceAll("%2F", "/")}`}${queryText(query)}`;
}

/**
 * This place with some other parameters.
 * @param {import("./api.js").Query} changes
 */
export function nearby(changes) {
  const { section, name, query } = here();
  return href(section, name, { ...query, ...changes });
}
