// Bundles sources into one script, which may contain only Qute's own code.

import { build } from "esbuild";

/** `options` are esbuild's, and name the entry point. */
export async function bundle(options) {
  const common = { bundle: true, format: "esm", target: "es2023", write: false, ...options };
  const { metafile, outputFiles } = await build({ ...common, metafile: true });
  const imports = Object.values(metafile.outputs).flatMap((it) => it.imports.map(({ path }) => path));
  const inputs = Object.keys(metafile.inputs).filter((it) => !/^(src\/|<stdin>)/.test(it) || /node_modules/.test(it));
  // esbuild does not list its runtime as an input. The names of its helpers begin with two underscores.
  const helpers = outputFiles[0].text.match(/(?<=^\s*(var|let|const|function) )__\w+/gm) ?? [];
  const foreign = [...imports, ...inputs, ...helpers];
  if (foreign.length > 0) throw new Error(`the pages would contain others' code: ${foreign.join(", ")}`);
  return (await build({ ...common, minify: true, lineLimit: 160 })).outputFiles[0].text;
}
