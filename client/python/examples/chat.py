"""A team chat whose workspaces are entities. Run `godwit dev` and `godwit collection create teams` first."""

import os
import secrets
from collections.abc import Generator
from contextlib import closing

import godwit


def sign_up(db: godwit.Client, email: str, team: str | None = None) -> str:
    """Joins a workspace, or founds one."""
    id = team or secrets.token_hex(16)

    def join(tx: godwit.Transaction) -> None:
        workspace = tx.entity("teams", id)
        if tx.get(f"logins/{email}") is not None:
            raise ValueError("the email is taken")
        if team and not workspace.scan("members/", limit=1):
            raise ValueError("no such workspace")
        tx.put(f"logins/{email}", id)
        workspace.put(f"members/{email}", "")

    db.transact(join)
    return id


def log_in(db: godwit.Client, email: str) -> str | None:
    login = db.get(f"logins/{email}")
    return login.value.decode() if login else None


def post(db: godwit.Client, team: str, channel: str, email: str, text: str) -> bytes:
    def append(tx: godwit.Transaction) -> godwit.PendingKey:
        workspace = tx.entity("teams", team)
        if workspace.get(f"members/{email}") is None:
            raise ValueError("not a member")
        return workspace.append(f"messages/{channel}/", f"{email}: {text}")

    return db.transact(append).key


def page(db: godwit.Client, team: str, channel: str, before: bytes = b"") -> list[godwit.KeyValue]:
    """The 50 messages before a key, newest first."""
    return list(db.entity("teams", team).scan(f"messages/{channel}/", end=before, limit=50, reverse=True))


def follow(db: godwit.Client, team: str, channel: str) -> Generator[list[bytes], None, None]:
    """Yields the newest page, and then that with all later changes."""
    workspace, prefix = db.entity("teams", team), f"messages/{channel}/"
    while True:
        pairs, token = workspace.scan_with_token(prefix, limit=50, reverse=True)
        shown = {pair.key: pair.value for pair in pairs}
        yield [shown[key] for key in sorted(shown)]
        with workspace.changes(prefix, resume_token=token) as batches:
            for batch in batches:
                if batch.reset:
                    break
                for event in batch.events:
                    if event.pair:
                        shown[event.key] = event.pair.value
                    else:
                        shown.pop(event.key, None)
                if batch.events:
                    yield [shown[key] for key in sorted(shown)]


def close_workspace(db: godwit.Client, team: str) -> None:
    def close(tx: godwit.Transaction) -> None:
        workspace = tx.entity("teams", team)
        for member in workspace.scan("members/"):
            tx.delete(b"logins/" + member.removeprefix(b"members/"))
        workspace.destroy()

    db.transact(close)


def follow_words(db: godwit.Client) -> Generator[dict[tuple[str, bytes], set[bytes]], None, None]:
    """Yields the words of each message, by workspace and key, now and after changes."""
    words: dict[tuple[str, bytes], set[bytes]] = {}

    def record(team: str, key: bytes, pair: godwit.KeyValue | None) -> None:
        if pair and key.startswith(b"messages/"):
            words[team, key] = set(pair.value.split())
        else:
            words.pop((team, key), None)

    teams = db.collection("teams")
    snapshot = teams.snapshot()
    for row in teams.scan(snapshot=snapshot):
        record(row.id, row.pair.key, row.pair)
    yield words
    with teams.watch(snapshot=snapshot) as batches:
        for batch in batches:
            for event in batch:
                record(event.id, event.key, event.pair)
            yield words


def main(db: godwit.Client) -> None:
    ann, bob = (f"{name}@{secrets.token_hex(4)}.example.com" for name in ("ann", "bob"))
    team = sign_up(db, ann)
    sign_up(db, bob, team)
    print("Bob is in Ann's workspace:", log_in(db, bob) == team)

    first = post(db, team, "general", ann, "Tea?")
    with closing(follow(db, team, "general")) as screen, closing(follow_words(db)) as index:
        print("on screen:", len(next(screen)))
        second = post(db, team, "general", bob, "Gladly")
        print("then:", [line.decode().partition(": ")[2] for line in next(screen)])
        print("the page before it:", [pair.key for pair in page(db, team, "general", second)] == [first])
        print("indexed:", b"Tea?" in next(index)[team, first])

        close_workspace(db, team)
        print("after closing:", next(screen), log_in(db, ann))
        next(words for words in index if (team, first) not in words)  # The index lags.

    try:
        post(db, team, "general", bob, "Anybody?")
    except ValueError as refusal:
        print("refused:", refusal)


if __name__ == "__main__":
    with godwit.Client(os.environ.get("GODWIT_CONNECT", "127.0.0.1:7420")) as client:
        main(client)
