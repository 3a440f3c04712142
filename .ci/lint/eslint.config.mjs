import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["admin/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["admin/**"], languageOptions: { globals: globals.node } },
];
