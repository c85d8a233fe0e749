// Paths are relative to the project's root, from which test_lint.py runs ESLint.
import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["**/vendor/"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  // These files mean what the rule objects to.
  { files: ["**/dref-connection.js"], rules: { "no-control-regex": "off" } },
  { files: ["**/dref-format.js"], rules: { "no-sparse-arrays": "off" } },
  { files: ["**/dref-series.js"], rules: { "no-unused-vars": ["error", { varsIgnorePattern: "^_$" }] } },
];
