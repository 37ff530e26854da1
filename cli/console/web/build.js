// Builds dist/, which is committed so that `cargo build` needs no Node. With --check, fails if it is out of date.
// The libraries get files of their own, which change only with package-lock.json.

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";

const LIBRARIES = `
  export * from "preact";
  export * from "preact/hooks";
  export { jsx, jsxs } from "preact/jsx-runtime";
  export { default } from "uplot";
  export { createParser } from "eventsource-parser";
  import "uplot/dist/uPlot.min.css";`;

const options = { bundle: true, format: "esm", minify: true, lineLimit: 160, target: "es2023", write: false };
const external = {
  name: "libraries",
  setup: (it) => it.onResolve({ filter: /^[^./]/ }, () => ({ path: "./libraries.js", external: true })),
};
const built = await Promise.all([
  build({ ...options, stdin: { contents: LIBRARIES, resolveDir: "." }, outfile: "libraries.js" }),
  build({ ...options, entryPoints: ["./src/main.tsx"], outfile: "app.js", plugins: [external] }),
]);
const files = built.flatMap((it) => it.outputFiles).map((it) => [basename(it.path), it.text]);

const read = (path) => readFileSync(path, "utf8");
const licences = Object.entries(JSON.parse(read("package.json")).dependencies).map(
  ([name, version]) => `${name} ${version}\n\n${read(`node_modules/${name}/LICENSE`).replaceAll("\r", "").trim()}\n`,
);
files.push(["licences.txt", ["The pages of `qute console` contain these libraries.\n", ...licences].join("\n\n")]);

mkdirSync("dist", { recursive: true });
for (const [name, text] of files) {
  if (!process.argv.includes("--check")) writeFileSync(`dist/${name}`, text);
  else if (read(`dist/${name}`) !== text) throw new Error(`dist/${name} is out of date: run \`npm run build\``);
}
