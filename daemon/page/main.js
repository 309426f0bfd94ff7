// The frame around the views: navigation, who is signed in, and how fresh the figures are.

import { token } from "./api.js";
import { byId, h, patch } from "./dom.js";
import { duration } from "./format.js";
import { frame, isStale, live, problemWith, watch } from "./live.js";
import { heading, loaded, muted, note, tabs } from "./parts.js";
import { here, href } from "./place.js";
import { cache, key } from "./views/cache.js";
import { verdict } from "./views/doctor.js";
import { lock, locks } from "./views/locks.js";
import { knownNodes, lacking, nodes } from "./views/nodes.js";
import { overview } from "./views/overview.js";
import { queue } from "./views/queue.js";
import { queues } from "./views/queues.js";
import { signIn, signOut } from "./views/sign-in.js";
import { usage } from "./views/usage.js";
import { workers } from "./views/workers.js";

/** @typedef {(me: Caller, place: import("./place.js").Place) => import("./dom.js").Content} View */

/** @type {{path: string, title: string, role?: string, all: View, one?: View}[]} */
const SECTIONS = [
  { path: "", title: "Overview", all: overview },
  { path: "locks", title: "Locks", role: "lock", all: locks, one: lock },
  { path: "queues", title: "Queues", role: "queue", all: queues, one: queue },
  { path: "workers", title: "Workers", role: "queue", all: workers },
  { path: "cache", title: "Cache", role: "cache", all: cache, one: key },
  { path: "usage", title: "Usage", all: usage },
  { path: "nodes", title: "Nodes", all: nodes },
];

/** The focus goes to the heading of a new view, which tells a screen reader where it is. */
let drawnView = "";
let isDue = false;
/** @type {Map<string, number>} How far each address was scrolled, for the way back. */
const scrolled = new Map();
/** @type {(() => void) | null} What to do when the new view has loaded. */
let arrive = null;

/** @param {import("./live.js").Live<Caller>} caller */
function gone(caller) {
  const all = knownNodes() ?? [];
  if (!isStale(caller)) return null;
  const others = all.filter((node) => node.reachable && node.address !== location.host);
  const link = (/** @type {NodeStatus} */ { node, address }) =>
    h("a", { href: `${location.protocol}//${address}/${location.hash}` }, node ?? address);
  return [
    h("p", {}, h("b", { role: "alert" }, `${location.host} does not answer.`), " Retrying automatically."),
    caller.data && h("p", {}, `The data is ${duration(Date.now() - caller.at)} old.`),
    others.length > 0 && h("p.others", {}, "Open this view on another node: ", others.map(link)),
  ];
}

/**
 * @param {Caller} me
 * @param {number} at
 */
function status(me, at) {
  const onclick = () => {
    live.isPaused = !live.isPaused;
    live.redraw();
  };
  const within = me.prefixes ? ` of ${me.prefixes.join(", ")}` : "";
  return h(
    "div.status",
    {},
    verdict(me),
    live.isPaused && muted(`as of ${duration(Date.now() - at)} ago`),
    h("button", { key: "live", type: "button", onclick }, `Auto-refresh: ${live.isPaused ? "off" : "on"}`),
    me.token !== null && [
      muted(`${me.token}, ${me.role}${within}`),
      h("button", { key: "out", type: "button", onclick: signOut }, "Sign out"),
    ],
  );
}

function draw() {
  const place = here();
  const section = SECTIONS.find(({ path }) => path === place.section);
  // It needs no other node, so it also tells whether this one is there.
  const caller = watch("whoami");
  const refusal = problemWith(401);
  const me = refusal ? null : caller.data;
  const view = (place.name && section?.one) || section?.all;
  const viewKey = JSON.stringify([me?.token, place.section, place.name, place.query.job]);
  const links = SECTIONS.map(({ path, title }) => ({ text: title, to: href(path), isCurrent: path === place.section }));
  const brand = h("a.brand", { href: href("") }, h("img", { src: "page/icon.svg", alt: "" }), "dsync");
  const missing = [heading("No such view"), note("Choose a view from the links above.")];
  const waiting = refusal ? signIn(token.get() ? refusal : null) : loaded(caller, () => null);
  const absent = me && section?.role && lacking(section.role);
  const content = (/** @type {Caller} */ who) => (absent ? [heading(section.title), absent] : view?.(who, place));
  const banner = me && gone(caller);
  const around = document.activeElement?.closest("section") ?? document.activeElement?.closest("main");
  patch(byId("app"), [
    h("header", {}, h("div.bar", {}, brand, me && [tabs("Sections", links), status(me, caller.at)])),
    banner && h("div.gone", {}, banner),
    h("main", { key: viewKey }, me ? (content(me) ?? missing) : waiting),
  ]);
  document.title = [place.name, section?.title, "dsync"].filter(Boolean).join(" · ");
  if (me && viewKey !== drawnView) {
    if (drawnView) document.querySelector("h1")?.focus({ preventScroll: true });
    scrollTo(0, 0);
    drawnView = viewKey;
  }
  if (arrive && !document.querySelector(".loading")) {
    arrive();
    arrive = null;
  }
  // What had the focus has left its list: the keyboard goes on from there, not from the top of the page.
  if (around?.isConnected && document.activeElement === document.body) {
    around.tabIndex = -1;
    around.focus({ preventScroll: true });
  }
}

live.redraw = () => {
  // Answers that come together are drawn together.
  if (isDue) return;
  isDue = true;
  setTimeout(() => {
    isDue = false;
    frame(draw);
  }, 0);
};

addEventListener("hashchange", ({ oldURL, newURL }) => {
  const [before, isPaged] = [scrolled.get(newURL), document.activeElement?.closest(".pages")];
  const list = document.activeElement?.closest("section");
  scrolled.set(oldURL, scrollY);
  arrive = () => {
    if (isPaged) list?.scrollIntoView();
    else if (before !== undefined && new URL(oldURL).hash.includes("job=")) scrollTo(0, before);
  };
  document.querySelector("dialog")?.close();
  frame(draw);
  // A field that was typed into no longer follows its attribute.
  document.querySelector("form.search")?.closest("form")?.reset();
});
addEventListener("keydown", (event) => {
  const field = document.querySelector("form.search input");
  if (event.key !== "/" || event.target instanceof HTMLInputElement || !(field instanceof HTMLElement)) return;
  event.preventDefault();
  field.focus();
});
document.addEventListener("visibilitychange", live.redraw);
setInterval(live.redraw, 500);
live.redraw();
