// Signing in to a closed cluster.

import { token } from "../api.js";
import { h } from "../dom.js";
import { forget } from "../live.js";
import { code, heading, note } from "../parts.js";

export function signOut() {
  token.forget();
  forget();
}

/** @param {import("../api.js").Problem | null} refusal of the token that was given */
export function signIn(refusal) {
  /** @param {Event & {currentTarget: HTMLFormElement}} event */
  const onsubmit = (event) => {
    event.preventDefault();
    token.set(String(new FormData(event.currentTarget).get("token")).trim());
    forget();
  };
  // A header takes nothing else.
  const only = { pattern: "\\s*[!-~]+\\s*", title: "A token has only ASCII characters, and no spaces" };
  const field = h("input", { ...only, type: "password", name: "token", required: true, autofocus: true });
  return h(
    "form.card.sign-in",
    { onsubmit },
    heading("Sign in"),
    h("label", {}, "Token", field),
    h("div", { role: "alert" }, refusal && h("p.trouble", {}, refusal.message)),
    h("button.main", {}, "Sign in"),
    note(code("dsctl token create"), " creates a token. It is stored only in this tab, until you close it."),
  );
}
