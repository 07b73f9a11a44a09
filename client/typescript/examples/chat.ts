// A team chat, with an entity for each workspace. `teams/ID` has the keys `members/ADDRESS` and
// `messages/CHANNEL/...`, and the plain key `logins/ADDRESS` names a user's workspace.
//
// With `godwit dev` running: npm ci && npm run chat [-- HOST:PORT]

import { connect, text } from "godwit";
import type { Bytes, Client, Pair } from "godwit";

/** Joins a workspace, or founds one. */
export function signUp(db: Client, email: string, team?: string): Promise<string> {
  const id = team ?? crypto.randomUUID();
  return db.transact(async (tx) => {
    const workspace = tx.entity("teams", id);
    if (await tx.get(`logins/${email}`)) throw new Error("the email is taken");
    if (team && (await workspace.list("members/", { limit: 1 })).length === 0)
      throw new Error("no such workspace");
    tx.put(`logins/${email}`, id);
    workspace.put(`members/${email}`, "");
    return id;
  });
}

export function logIn(db: Client, email: string): Promise<string | undefined> {
  return db.text(`logins/${email}`);
}

/** The check of the member also keeps a late post from bringing a closed workspace back. */
export async function post(db: Client, team: string, channel: string, email: string, message: string) {
  const appended = await db.transact(async (tx) => {
    const workspace = tx.entity("teams", team);
    if (!(await workspace.get(`members/${email}`))) throw new Error("not a member");
    return workspace.append(`messages/${channel}/`, `${email}: ${message}`);
  });
  return appended.key;
}

/** The 50 messages before a key, newest first. */
export function page(db: Client, team: string, channel: string, before?: Bytes): Promise<Pair[]> {
  return db.entity("teams", team).list(`messages/${channel}/`, { end: before, limit: 50, reverse: true });
}

/** Yields the newest page, and then that with all later changes. */
export async function* follow(db: Client, team: string, channel: string): AsyncGenerator<string[], void> {
  const [workspace, prefix] = [db.entity("teams", team), `messages/${channel}/`];
  for (;;) {
    const { pairs, resume } = await workspace.page(prefix, { limit: 50, reverse: true });
    const shown = new Map(pairs.reverse().map(({ key, value }) => [text(key), text(value)]));
    yield [...shown.values()];
    for await (const { changes, reset } of workspace.watch(prefix, { resume })) {
      if (reset) break;
      for (const { key, value } of changes) {
        if (value) shown.set(text(key), text(value));
        else shown.delete(text(key));
      }
      if (changes.length > 0) yield [...shown.values()];
    }
  }
}

/** A transaction may have 128 writes, so remove a larger team's members first. */
export function closeWorkspace(db: Client, team: string): Promise<void> {
  return db.transact(async (tx) => {
    const workspace = tx.entity("teams", team);
    for (const { key } of await workspace.list("members/"))
      tx.delete(text(key).replace("members/", "logins/"));
    workspace.destroy();
  });
}

/** An outside index. Yields the words of each message, by workspace and key, now and after changes. */
export async function* followWords(db: Client): AsyncGenerator<Map<string, string[]>, void> {
  const words = new Map<string, string[]>();
  for await (const { changes, reset, resume } of db.collection("teams").follow()) {
    if (reset) words.clear();
    for (const { id, key, value } of changes) {
      if (value && text(key).startsWith("messages/")) words.set(`${id}/${text(key)}`, text(value).split(" "));
      else words.delete(`${id}/${text(key)}`);
    }
    if (resume) yield words;
  }
}

async function main(endpoints = "127.0.0.1:7420"): Promise<void> {
  const db = connect(endpoints);
  await db.collection("teams").create();
  const team = await signUp(db, "ann@example.org");
  await signUp(db, "bob@example.org", team);
  await post(db, team, "general", "ann@example.org", "hello");
  for await (const messages of follow(db, team, "general")) {
    console.log(messages.join(" | "));
    if (messages.length > 1) break;
    await post(db, team, "general", "bob@example.org", "hi");
  }
  await closeWorkspace(db, team);
}

if (import.meta.main) await main(process.argv[2]);
