// A command with a button that copies it.

import { h } from "./dom.js";
import { redraw } from "./store.js";
import { button } from "./ui.js";

let copied = "";

/** @param {string} text */
export function command(text) {
  /** @param {MouseEvent & {currentTarget: HTMLElement}} event */
  function copy(event) {
    // navigator.clipboard is unavailable over plain HTTP.
    getSelection().selectAllChildren(event.currentTarget.previousElementSibling);
    copied = document.execCommand("copy") ? text : "";
    redraw();
  }
  return h("div", { class: "command" }, h("code", {}, text), button(copied === text ? "Copied" : "Copy", { click: copy }));
}

/**
 * Quotes an admin command for redis-cli.
 * @param {string[]} args
 */
export function commandLine(args) {
  return args.map((arg) => (/^[\w:.@=+/-]+$/.test(arg) ? arg : JSON.stringify(arg))).join(" ");
}
