// The dialog that creates a join token and the start command for a new node.

import { post } from "../api.js";
import { command } from "../command.js";
import { input, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { when } from "../format.js";
import { store } from "../store.js";
import { callout, field } from "../ui.js";

/** @param {string} word */
const shellQuote = (word) => (/^[\w.,:/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export function addNode() {
  const hasSecret = () => !store.data.overview?.warnings.some((w) => w.code === "no-secret");
  openDialog({
    title: "Add a node", submit: "Create the command",
    values: { addr: "", dir: hasSecret() ? "/var/lib/codis" : "", servers: "3", zone: "", site: store.data.nodes?.find((n) => n.self)?.site ?? "" },
    ready: ({ values }) => /^\S+:\d+$/.test(values.addr.trim()) && values.dir.trim() !== "" && /^\d+$/.test(values.servers) && store.data.nodes && store.data.overview,
    body: (form) => [
      !hasSecret() && callout("notice", h("p", {}, "This cluster has no secret, so the new node must run on the same machine and needs no token.")),
      field({ label: "Client address", id: "f-addr", help: "The new node's host:port, reachable from all nodes." },
        input(form, "addr", { help: true, autofocus: true, placeholder: hasSecret() ? "10.0.0.4:19000" : "127.0.0.1:19004" })),
      field({ label: "Data directory", id: "f-dir" }, input(form, "dir")),
      h("div", { class: "row" },
        field({ label: "Maximum Redis servers", id: "f-servers", help: "0 runs only the proxy." }, input(form, "servers", { type: "number", min: 0, help: true })),
        field({ label: "Zone (optional)", id: "f-zone" }, input(form, "zone")),
        store.data.nodes?.some((n) => n.site) && field({ label: "Site", id: "f-site" }, input(form, "site"))),
    ],
    async run({ values }) {
      const join = store.data.nodes.filter((n) => n.voter).map((n) => n.addr).join(",");
      const ticket = hasSecret() ? await post("/tokens") : null;
      return { draw: () => instructions({ ...values, join }, ticket) };
    },
  });
}

/**
 * @param {Record<string, string>} options Node options by flag name.
 * @param {{token: string, until: number} | null} ticket
 */
function instructions(options, ticket) {
  const flags = Object.entries({ ...options, token: ticket?.token ?? "" })
    .filter(([, value]) => value.trim() !== "").map(([name, value]) => `--${name} ${shellQuote(value.trim())}`);
  return [
    h("p", { role: "status" }, "Run this on the new node's machine:"),
    command(`codis start ${flags.join(" ")}`),
    h("ul", { class: "consequences" },
      store.session?.login_required && h("li", {}, "First export CODIS_PASSWORD and CODIS_ADMIN_PASSWORD, as set on the other nodes."),
      h("li", {}, "If the other nodes use TLS, add the same TLS options."),
      ticket && h("li", {}, `The token admits one node until ${when(ticket.until)}, and is not shown again.`),
      Number(options.servers) > 0 && h("li", {}, "Redis or Valkey must be installed. After the node has joined, use Scale to move servers to it.")),
  ];
}
