// Runs `godwit dev` on free ports.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

/** A path relative to the package. */
export const path = (name: string) => join(import.meta.dirname, "..", name);

export async function until(condition: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = Date.now() + 120_000;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`still false: ${String(condition)}`);
    await setTimeout(20);
  }
}

export async function startCluster() {
  const program = process.env.GODWIT ?? path("../../target/debug/godwit");
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("GODWIT_")));
  // Another process can take a free port before the host listens.
  for (let attempt = 1; ; attempt++) {
    const directory = mkdtempSync(join(tmpdir(), "godwit-"));
    const data = join(directory, "data");
    const dev = spawn(program, ["dev", "--port=0", `--data-dir=${data}`], { env });
    const exited = once(dev, "exit");
    let log = "";
    for (const output of [dev.stdout, dev.stderr]) output.on("data", (chunk) => (log += String(chunk)));
    const stop = async () => {
      dev.kill();
      await exited;
      rmSync(directory, { recursive: true });
    };
    await until(() => log.includes("Godwit is ready") || dev.exitCode !== null).catch(() => undefined);
    if (log.includes("Godwit is ready")) {
      return { endpoint: readFileSync(join(data, "addresses"), "utf8").trim(), stop };
    }
    await stop();
    if (attempt === 3) throw new Error(`godwit dev did not start: ${log}`);
  }
}
