// The login: it asks for the admin password before anything else is shown.

import { post, Problem } from "../api.js";
import { h } from "../dom.js";
import { brand } from "../icons.js";
import { redraw } from "../store.js";
import { problemBox } from "../ui.js";

let problem = null;
let busy = false;
let done = () => {};

// whenLoggedIn sets the function that gets the new session.
export function whenLoggedIn(then) {
  done = then;
}

export const login = {
  title: "Log in",
  needs: [],
  render: () => h("section", { class: "login card", "aria-labelledby": "title" },
    brand(), h("h1", { id: "title", tabindex: "-1" }, "Log in"),
    h("p", { class: "lead" }, "Use the admin password or a cluster user."),
    h("form", { on: { submit } },
      h("div", { class: "field" },
        h("label", { for: "user" }, "User"),
        h("input", { id: "user", name: "user", type: "text", autocomplete: "username", autocapitalize: "none", spellcheck: "false", placeholder: "admin" })),
      h("div", { class: "field" },
        h("label", { for: "password" }, "Password"),
        h("input", { id: "password", name: "password", type: "password", autocomplete: "current-password", required: true, ref: (el) => el.focus() })),
      problem && problemBox(problem),
      h("button", { type: "submit", class: "button primary", disabled: busy }, h("span", {}, busy ? "One moment…" : "Log in")))),
};

async function submit(event) {
  event.preventDefault();
  const { user, password: control } = event.target.elements;
  busy = true;
  redraw();
  try {
    const session = await post("/session", { user: user.value, password: control.value });
    problem = null;
    control.value = "";
    done(session);
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    problem = error;
    control.select();
  } finally {
    busy = false;
    redraw();
  }
}
