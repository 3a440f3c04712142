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
 * Quotes an admin command for redis-cli, like usertext.Command. A shell that is given the line expands nothing.
 * @param {string[]} args
 */
export function commandLine(args) {
  return args.map(quote).join(" ");
}

/** @param {string} arg */
function quote(arg) {
  if (/^(?!=)[\w:.@=+/-]+$/.test(arg)) return arg;
  /** @param {string} text */
  const hex = (text) => Array.from(new TextEncoder().encode(text), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `"${arg.replace(/[\\"$`]/g, "\\$&").replace(/!|(?! )[\p{C}\p{Z}]/gu, hex)}"`;
}
