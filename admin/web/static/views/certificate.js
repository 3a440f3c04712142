// The expiry of a TLS certificate, for the tables of nodes and servers.

import { h } from "../dom.js";
import { plural, span, when } from "../format.js";
import { lamp } from "../ui.js";

// The cluster's warning and the alert rules use the same period.
const soonDays = 14;

/**
 * Returns nothing for a node or server without TLS.
 * @param {{certificate_expires_at?: number | null}} owner
 */
export function certificate({ certificate_expires_at: at }) {
  if (!at) return null;
  const seconds = (at - Date.now()) / 1000;
  const days = Math.floor(seconds / 86_400);
  const text = seconds < 0 ? "certificate expired" : `certificate expires in ${days > 0 ? plural(days, "day") : span(seconds)}`;
  return h("span", { class: "note block", title: when(at) }, days < soonDays ? lamp(seconds < 0 ? "alarm" : "warning", text) : text);
}
