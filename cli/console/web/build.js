// Builds dist/, which is committed so that `cargo build` needs no Node. With --check, fails if it is out of date.

import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { bundle } from "./bundle.js";

const script = await bundle({ entryPoints: ["./src/main.tsx"] });
mkdirSync("dist", { recursive: true });
if (!process.argv.includes("--check")) writeFileSync("dist/app.js", script);
if (readFileSync("dist/app.js", "utf8") !== script) throw new Error("dist/app.js is out of date: run `npm run build`");
if (readdirSync("dist").length > 1) throw new Error("dist/ may hold only app.js");
