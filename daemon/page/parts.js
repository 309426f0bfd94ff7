// What several views are made of.

import { curl } from "./api.js";
import { h } from "./dom.js";
import { count, duration } from "./format.js";
import { isStale, reload } from "./live.js";
import { here, href, nearby } from "./place.js";

/** @typedef {import("./dom.js").Content} Content */
/** @typedef {"good" | "held" | "wait" | "bad" | "later" | "muted"} Tone */
/**
 * @template T
 * @typedef {[title: Content, cell: (row: T) => Content, style?: "figure" | "text" | "acts"]} Column
 */

/** Rows of a page. */
export const ROWS = 50;

/** @type {Record<string, Tone>} */
export const JOB_TONES = { ready: "wait", leased: "held", delayed: "later", dead: "bad", done: "good" };

/** @param {Content} text */
export const code = (text) => h("code", {}, text);

/** @param {Content} text */
export const muted = (text) => h("span.muted", {}, text);

/**
 * Marks the commands in a fix, which nodes write between backticks. Never use this for summaries, names or errors:
 * they contain users' text, which could then pose as a suggested command.
 * @param {string} fix
 */
export const fixText = (fix) => fix.split("`").map((part, at) => (at % 2 ? h("code.command", {}, part) : part));

/** @param {string} fix */
export const commandsIn = (fix) => fix.split("`").filter((_, at) => at % 2);

/**
 * One line that expands to the whole summary and its fix.
 * @param {string} key must not change with the figures in the summary, or a refresh would close the fix
 * @param {Content} summary
 * @param {string | null} fix
 * @param {Content} [link]
 */
export const finding = (key, summary, fix, link) =>
  h("details.finding", { key }, h("summary", {}, summary), fix && h("p", {}, muted("Fix: "), fixText(fix)), link);

/**
 * @param {Tone} tone
 * @param {string} word
 */
export const badge = (tone, word) => h("span.badge", { class: tone }, word);

/**
 * A count that stands out unless it is 0.
 * @param {number} number
 * @param {Tone} [tone]
 */
export const figure = (number, tone) => h("span", { class: number ? tone : "muted" }, count(number));

/**
 * A link to a lock, a queue or a key.
 * @param {string} section
 * @param {string} name
 * @param {import("./api.js").Query} [query]
 * @param {string} [text] if it is not the name
 */
export const named = (section, name, query, text = name) => h("a", { href: href(section, name, query) }, code(text));

/**
 * @param {Content} title
 * @param {Content[]} beside
 */
export const heading = (title, ...beside) => h("div.heading", {}, h("h1", { tabindex: -1 }, title), beside);

/**
 * @param {string} title
 * @param {Content} content
 * @param {Content} [beside]
 */
export function card(title, content, beside) {
  return h("section.card", { key: title }, h("div.heading", {}, h("h2", {}, title), beside), content);
}

/** @param {import("./api.js").Problem} problem */
export function trouble({ message, hint }) {
  return h("p.trouble", {}, message, hint && muted(` (${hint})`));
}

/**
 * What a need has, with its age if that is old; or why there is nothing.
 * @template T
 * @param {import("./live.js").Live<T>} one
 * @param {(data: T) => Content} draw
 * @param {Content} [missing] what 404 means
 */
export function loaded(one, draw, missing) {
  if (missing && one.problem?.status === 404) return missing;
  if (!one.data) return one.problem ? trouble(one.problem) : h("p.note.loading", {}, "Loading…");
  const why = one.problem?.status ? `: ${one.problem.message}` : "";
  const age = isStale(one) && h("p.age", {}, `no answer for ${duration(Date.now() - one.at)}${why}`);
  return h("div.loaded", { class: age && "stale" }, age, draw(one.data));
}

/**
 * On a narrow screen each row is a card, whose cells have the titles of their columns.
 * @template T
 * @param {string} label
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {(row: T) => string} key
 * @param {(row: T) => string[]} [problems] each gets a row of its own
 */
export function table(label, columns, rows, key, problems = () => []) {
  const head = columns.map(([title, , style]) =>
    h("th", { scope: "col", class: style }, style === "acts" ? h("span.unseen", {}, title) : title),
  );
  /** @type {(content: Content) => string} */
  const textOf = (content) => {
    if (Array.isArray(content)) return content.map(textOf).join("");
    return typeof content === "object" && content ? textOf(content.children) : content || "";
  };
  const line = (/** @type {T} */ row) =>
    columns.map(([title, cell, style]) =>
      h("td", { class: style, "data-title": textOf(title) }, h("div", {}, cell(row))),
    );
  const body = rows.map((row) => [
    h("tr", { key: key(row) }, line(row)),
    problems(row).map((text, at) =>
      h("tr.problem", { key: `${at} of ${key(row)}` }, h("td.bad", { colspan: columns.length }, text)),
    ),
  ]);
  return h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body));
}

/** @param {[string, Content][]} pairs those without content are left out */
export function facts(pairs) {
  const shown = pairs.filter(([, value]) => value);
  return h(
    "dl.facts",
    {},
    shown.map(([name, value]) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value))),
  );
}

/** @param {Content[]} text */
export const note = (...text) => h("p.note", {}, text);

/**
 * An empty view, with the call that fills it.
 * @param {string} text
 * @param {import("./api.js").Call} call
 * @param {string} [body]
 */
export const empty = (text, call, body) => h("div.empty", {}, h("p", {}, text), h("pre", {}, curl(call, body)));

/**
 * A field whose text becomes the parameter `q`.
 * @param {string} label
 */
export function search(label) {
  const value = here().query.q ?? "";
  const go = (/** @type {HTMLFormElement} */ form) => {
    const to = nearby({ q: String(new FormData(form).get("q")).trim(), skip: null, after: null });
    if (to === location.hash) reload();
    location.hash = to;
  };
  /** @param {Event & {currentTarget: HTMLFormElement}} event */
  const onsubmit = (event) => {
    event.preventDefault();
    go(event.currentTarget);
  };
  /** @param {Event & {currentTarget: HTMLFormElement, target: HTMLInputElement}} event */
  const oninput = (event) => event.target.value || go(event.currentTarget);
  const field = { type: "search", name: "q", value, placeholder: label, "aria-label": label, autocomplete: "off" };
  return h(
    "form.search",
    { role: "search", onsubmit, oninput },
    h("input", { ...field, "aria-keyshortcuts": "/" }),
    h("button", {}, "Find"),
  );
}

/**
 * @param {string} label
 * @param {{text: Content, to: string, isCurrent: boolean}[]} links
 */
export function tabs(label, links) {
  const all = links.map(({ text, to, isCurrent }) => h("a", { href: to, "aria-current": isCurrent && "page" }, text));
  return h("nav.tabs", { "aria-label": label }, all);
}

/** The number of rows before this page. */
export const skipped = () => Math.min(2 ** 31, Math.max(0, Number.parseInt(here().query.skip ?? "", 10) || 0));

/**
 * Links to the pages of a list whose length is known.
 * @param {number} all
 */
export function pages(all) {
  const skip = skipped();
  if (all <= ROWS && skip === 0) return null;
  const last = Math.max(0, Math.ceil(all / ROWS) - 1) * ROWS;
  const link = (/** @type {string} */ text, /** @type {number} */ to) =>
    h("a", { key: text, href: nearby({ skip: to || null }) }, text);
  return h(
    "nav.pages",
    { "aria-label": "Pages" },
    muted(
      skip < all
        ? `${count(skip + 1)} to ${count(Math.min(all, skip + ROWS))} of ${count(all)}`
        : "The list now ends before this page.",
    ),
    skip > 0 && [link("First", 0), link("Previous", Math.max(0, Math.min(last, skip - ROWS)))],
    skip < last && [link("Next", skip + ROWS), link("Last", last)],
  );
}

/**
 * Links to the pages of a list that is sorted by name.
 * @param {string | false | undefined} last the last name of this page, if more follow
 */
export function pagesAfter(last) {
  const first = here().query.after && h("a", { key: "first", href: nearby({ after: null }) }, "First");
  const next = last && h("a", { key: "next", href: nearby({ after: last }) }, "Next");
  return (first || next) && h("nav.pages", { "aria-label": "Pages" }, first, next);
}
