// The manual's code. A page's `ts` blocks are one program, which must print the page's `text` blocks.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { connect } from "godwit";
import { path, startCluster } from "./dev.ts";

const PAGES = ["typescript", "keys", "ttl", "transactions", "changes", "locks", "errors", "testing"];
/** For the pages that do not connect by themselves. */
const PRELUDE = `import { connect, GodwitError, text } from "godwit";
const db = connect("127.0.0.1:7420", { timeoutMs: 90_000 });
`;

const { endpoint, stop } = await startCluster();
after(stop);
await connect(endpoint, { timeoutMs: 90_000 }).collection("users").create();

function blocks(page: string, language: string): string {
  const markdown = readFileSync(path(`../../docs/guide/${page}.md`), "utf8");
  const found = [...markdown.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"))];
  assert(found.length > 0, `${page}.md has no ${language} block`);
  return found.map((block) => block[1]).join("");
}

function write(page: string): string {
  const [program, code] = [path(`build/pages/${page}.ts`), blocks(page, "ts")];
  mkdirSync(path("build/pages"), { recursive: true });
  const source = code.includes('from "godwit"') ? code : PRELUDE + code;
  writeFileSync(program, source.replaceAll("127.0.0.1:7420", endpoint));
  return program;
}

async function node(...args: string[]): Promise<string> {
  const options = { env: { GODWIT_CONNECT: endpoint }, timeout: 600_000 };
  return (await promisify(execFile)(process.execPath, args, options)).stdout;
}

test("the manual's code has no type errors", async () => {
  const flags = "--ignoreConfig --noEmit --strict --skipLibCheck --module nodenext --types node".split(" ");
  await node(path("node_modules/@typescript/native/bin/tsc"), ...flags, ...PAGES.map(write));
});

for (const page of PAGES) {
  test(`${page}.md shows what its code prints`, async () => {
    const output = await node(write(page));
    // That page's code is a test, whose report has durations.
    if (page === "testing") assert.match(output, /\bpass 1$/m);
    else assert.equal(output, blocks(page, "text"));
  });
}
