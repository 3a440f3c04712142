// Users: the cluster's ACL users, and the dialogs that change them.

import { get, post, Problem, remove, segment } from "../api.js";
import { area, checkbox, finished, input, openDialog, select } from "../dialog.js";
import { h } from "../dom.js";
import { Resource } from "../resource.js";
import { button, empty, field, lamp, page, table } from "../ui.js";

/** @typedef {{name: string, role: string, rules: string}} User */

/** @type {Resource<User[]>} */
const list = new Resource("/users");

export const users = {
  title: "Users",
  needs: [],
  every: 5_000,
  poll: () => list.load(),
  render: () => page({
    title: "Users", lead: "The built-in users default and admin are set by node options.",
    actions: list.value && button("Add user…", { role: "admin", click: () => editUser(), kind: "primary", name: "plus" }),
  }, list.render((rows) => (rows.length === 0
    ? empty({ name: "users", title: "There are no users yet", text: "Give each application and operator its own password and permissions." })
    : h("section", { class: "card flush", "aria-label": "Users", key: "users" }, table({ caption: "Users", rows, id: (u) => u.name, columns }))))),
};

/** @param {User} user */
function parse(user) {
  const words = user.rules.split(" ");
  return { on: words.includes("on"), nopass: words.includes("nopass"), rules: words.filter((word) => /^[~%&+-]/.test(word)).join(" ") };
}

/** @type {{label: string, wide?: boolean, silent?: boolean, cell: (u: User) => unknown}[]} */
const columns = [
  { label: "User", cell: (u) => h("code", { class: "strong" }, u.name) },
  { label: "State", cell: (u) => (!parse(u).on ? lamp("idle", "Disabled") : parse(u).nopass ? lamp("warning", "No password") : lamp("ok", "Enabled")) },
  { label: "Role", cell: (u) => u.role },
  { label: "ACL rules", wide: true, cell: (u) => h("code", {}, parse(u).rules) },
  { label: "Actions", silent: true, cell: (u) => [
    button("Edit…", { role: "admin", click: () => editUser(u), of: u.name }), button("Delete…", { role: "admin", click: () => deleteUser(u), kind: "quiet", of: u.name }),
  ] },
];

const roles = [
  { value: "none", label: "none: access data only" }, { value: "read", label: "read: also view the cluster" },
  { value: "operate", label: "operate: also manage servers and slots" }, { value: "admin", label: "admin: also change users and settings" },
];

/** @param {User} [user] Omitted for a new user. */
function editUser(user) {
  openDialog({
    title: user ? `Edit user ${user.name}` : "Add a user", submit: "Save",
    values: user ? { ...user, ...parse(user) } : { name: "", role: "none", on: true, rules: "" },
    ready: ({ values }) => user || (values.name.trim() && values.password),
    body: (form) => [
      !user && field({ label: "Name", id: "f-name" }, input(form, "name", { autofocus: true })),
      field({ label: "Password", id: "f-password", help: user && "Replaces all current passwords. Leave empty to keep them." },
        input(form, "password", { type: "password", autocomplete: "new-password", help: Boolean(user) })),
      field({ label: "Role", id: "f-role" }, select(form, "role", roles)),
      field({ label: "ACL rules", id: "f-rules", help: "As in ACL SETUSER, such as ~shop:* &* +@all -@dangerous. Leave empty for no data access." },
        area(form, "rules", { rows: 3, help: true, spellcheck: "false" })),
      checkbox(form, "on", "Enabled", "A disabled user cannot log in. Its client connections stay open."),
    ],
    async run({ values }) {
      const name = values.name.trim();
      if ((await get("/users")).find((u) => u.name === name)?.rules !== user?.rules) {
        throw new Problem({ detail: user ? `User ${name} was changed by someone else. Reopen this dialog.` : `User ${name} already exists.` });
      }
      await post("/users", { name, rules: [
        "resetkeys", "resetchannels", "-@all", values.on ? "on" : "off", `role:${values.role}`,
        ...values.password ? ["resetpass", `>${values.password}`] : [], ...values.rules.split(/\s+/).filter(Boolean),
      ] });
      await list.load();
      return finished(`User ${name} is saved.`);
    },
  });
}

/** @param {User} user */
function deleteUser({ name }) {
  openDialog({
    title: `Delete user ${name}`, submit: "Delete user", danger: true,
    body: () => h("p", {}, "Closes its connections and dashboard sessions on all nodes. Its keys are not affected."),
    async run() {
      await remove(`/users/${segment(name)}`);
      await list.load();
      return finished(`User ${name} is deleted.`);
    },
  });
}
