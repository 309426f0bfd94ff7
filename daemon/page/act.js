// Acts: each says what it will do, asks once, and is one call.

import { curl, Problem, send } from "./api.js";
import { byId, h, patch } from "./dom.js";
import { reload } from "./live.js";
import { trouble } from "./parts.js";

/**
 * @typedef {object} Act
 * @property {string} verb on its buttons
 * @property {string} what it is done to
 * @property {import("./dom.js").Content} effect
 * @property {Role} needs
 * @property {import("./api.js").Call} call
 * @property {(answer: any) => string} done
 * @property {string} [reason] if it records one: what is proposed
 * @property {[back: string, go: string]} [answers] if the verb alone could be misread
 * @property {boolean} [isHarmful]
 */

/** @type {Role[]} */
const ROLES = ["monitor", "reader", "writer", "admin"];
/** These routes take no `Idempotency-Key`. A repetition does no harm, as the page names the jobs or the node. */
const WITHOUT_KEY = ["queue/dlq-redrive", "queue/dlq-purge", "raft/transfer"];
const TOLD_MS = 8_000;

let toldTimer = 0;

/**
 * Whether the caller has this role or a higher one.
 * @param {Caller} me
 * @param {Role} role
 */
export const hasRole = (me, role) => ROLES.indexOf(me.role) >= ROLES.indexOf(role);

/**
 * The button of an act, if the caller may do it. The act is fixed by the click, whatever changes behind the dialog.
 * @param {Caller} me
 * @param {Act} act
 */
export function button(me, act) {
  if (!hasRole(me, act.needs)) return null;
  const label = `${act.verb} ${act.what}`;
  return h("button", { key: act.verb, type: "button", "aria-label": label, onclick: () => ask(act) }, act.verb);
}

/** @param {string} text */
function tell(text) {
  patch(byId("told"), text);
  clearTimeout(toldTimer);
  toldTimer = setTimeout(() => patch(byId("told"), null), TOLD_MS);
}

/** @param {Act} act */
function ask(act) {
  const dialog = /** @type {HTMLDialogElement} */ (byId("act"));
  /** @type {{reason: string | undefined, isSent: boolean, problem: Problem | null}} */
  const state = { reason: act.reason, isSent: false, problem: null };
  const [back, go] = act.answers ?? ["Back", act.verb];
  // A browser repeats a request by itself if its connection breaks.
  const newKey = () =>
    WITHOUT_KEY.includes(act.call.route) ? "" : crypto.getRandomValues(new Uint32Array(4)).join("-");
  let key = newKey();
  const call = () => ({ ...act.call, key, query: { ...act.call.query, reason: state.reason } });
  /** @param {Event} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    if (state.isSent) return;
    draw({ isSent: true, problem: null });
    try {
      tell(act.done(await send("POST", call())));
      dialog.close();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      if (error.outcome === "unknown") error.hint = "the action may have succeeded: check before you retry";
      else key = newKey();
      // Its hint is for a holder.
      if (error.status === 409 && act.call.route === "lock/force-release") error.hint = "nothing was released";
      draw({ isSent: false, problem: error });
    }
    reload();
    // Nodes need a moment to agree on a new leader.
    setTimeout(reload, 1_000);
  };
  /** @param {Partial<typeof state>} changes */
  const draw = (changes) => {
    Object.assign(state, changes);
    /** @param {{target: HTMLInputElement}} event */
    const oninput = (event) => draw({ reason: event.target.value });
    const field = h("input", { name: "reason", value: act.reason, required: true, autocomplete: "off", oninput });
    const buttons = [
      h("button", { type: "button", autofocus: true, onclick: () => state.isSent || dialog.close() }, back),
      h("button.main", { class: act.isHarmful && "harmful", "aria-disabled": state.isSent && "true" }, go),
    ];
    const form = [
      h("h2", { id: "act-title" }, `${act.verb} ${act.what}?`),
      h("p", {}, act.effect),
      act.reason !== undefined && h("label", {}, "Reason, for the record", field),
      h("details", {}, h("summary", {}, "Equivalent curl command"), h("pre", {}, curl(call()))),
      h("div", { role: "alert" }, state.problem && trouble(state.problem)),
      h("div.buttons", {}, buttons),
    ];
    patch(dialog, h("form", { onsubmit }, form));
  };
  // Its answer must not land in the dialog of another act.
  dialog.oncancel = (event) => {
    if (state.isSent) event.preventDefault();
  };
  patch(dialog, null);
  draw({});
  dialog.showModal();
}
