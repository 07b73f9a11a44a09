// Compares the wire types with store.proto.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { API } from "@typescript/native/sync";
import type { Type, TypeReference } from "@typescript/native/sync";
import { path } from "./dev.ts";

const proto = readFileSync(path("../proto/godwit/store/v1/store.proto"), "utf8").replace(/\/\/.*/g, "");
const api = new API();
after(() => api.close());
const program = api.createProgram([path("src/wire.ts")], { lib: ["lib.es5.d.ts"], strictNullChecks: false });
const { checker } = program.getProject();
const exported = checker.getExportsOfModule(checker.getSymbolOfSourceFile(path("src/wire.ts"))!);
const SCALARS: Record<string, string> = { bool: "boolean", uint32: "number" };

function message(name: string): string | undefined {
  return proto.split(/^(?=message )/m).find((part) => part.startsWith(`message ${name} {`));
}

function compare(type: Type, name: string): void {
  for (const property of type.getProperties()) {
    const field = property.name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    const [, repeated, kind] = new RegExp(`(repeated )?([\\w.]+) ${field} =`).exec(message(name)!) ?? [];
    assert(kind, `${name} lacks ${field}`);
    const declared = checker.getTypeOfSymbol(property);
    assert.equal(checker.isArrayType(declared), Boolean(repeated), `${name}.${field}`);
    const element = repeated ? declared.getNumberIndexType()! : declared;
    if (message(kind)) compare(element, kind);
    else assert.equal(checker.typeToString(element), SCALARS[kind] ?? "string", `${name}.${field}`);
  }
}

for (const [table, stream] of [
  ["Calls", ""],
  ["Streams", "stream "],
]) {
  test(`${table} match store.proto`, () => {
    const methods = checker
      .getDeclaredTypeOfSymbol(exported.find(({ name }) => name === table)!)
      .getProperties();
    assert(methods.length > 0);
    for (const method of methods) {
      const names = new RegExp(`rpc ${method.name}\\((\\w+)\\) returns \\(${stream}(\\w+)\\)`).exec(proto);
      assert(names, `there is no method ${method.name}`);
      const types = checker.getTypeArguments(checker.getTypeOfSymbol(method) as TypeReference);
      types.forEach((type, index) => compare(type, names[index + 1]!));
    }
  });
}
