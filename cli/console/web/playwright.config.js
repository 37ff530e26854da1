import { defineConfig } from "@playwright/test";
import { LAUNCH, TARGET } from "./tests/cluster.js";

export default defineConfig({
  testDir: "tests",
  outputDir: `${TARGET}/console/results`,
  reporter: "list",
  workers: 1,
  timeout: 180_000,
  expect: { timeout: 60_000 },
  use: { launchOptions: LAUNCH, viewport: { width: 1200, height: 800 }, screenshot: "only-on-failure" },
});
