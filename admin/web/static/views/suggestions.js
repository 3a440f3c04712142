// The commands of CODIS.COLOCATE SUGGEST, and the option to migrate without them.

import { command } from "../command.js";
import { checkbox } from "../dialog.js";
import { h } from "../dom.js";
import { Resource } from "../resource.js";
import { card } from "../ui.js";

/** @type {Resource<{command: ?string, reason: string}[]>} */
export const suggestions = new Resource("/colocation/suggestions");

export function suggestionsCard() {
  return suggestions.value?.length > 0 && card({
    title: "Suggested rules", note: "Applications use these keys together. Run the commands in redis-cli in order, and wait for each job to finish.",
  }, h("ul", { class: "lines" }, suggestions.value.map((s) => h("li", { class: "lines" }, h("p", {}, s.reason), s.command && command(s.command)))));
}

/** @param {object} form */
export function separateOption(form) {
  return checkbox(form, "separate", "Separate keys that are used together",
    "SEPARATE breaks the applications that use them. To avoid that, first add the rules suggested under Slots.");
}
