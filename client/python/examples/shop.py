"""A shop whose users are entities. Start `godwit dev`, and run `godwit collection create users` first."""

import os
import secrets
import time
from collections import defaultdict
from collections.abc import Generator
from contextlib import closing

import godwit


def sign_up(db: godwit.Client, email: str) -> str:
    id = secrets.token_hex(16)

    def create(tx: godwit.Transaction) -> None:
        if tx.get(f"logins/{email}") is not None:
            raise ValueError("the email is taken")
        tx.put(f"logins/{email}", id)
        tx.entity("users", id).put("email", email)

    db.transact(create)
    return id


def email_of(user: godwit.EntityScope) -> str:
    if (email := user.get("email")) is None:
        raise ValueError("no such user")
    return email.decode()


def add_to_cart(db: godwit.Client, id: str, item: str) -> None:
    def add(tx: godwit.Transaction) -> None:
        user = tx.entity("users", id)
        email_of(user)
        user.add(f"cart/{item}")

    db.transact(add)


def empty_cart(db: godwit.Client, id: str) -> None:
    db.entity("users", id).delete_range("cart/")


def send(db: godwit.Client, sender: str, recipient: str, text: str) -> None:
    key = f"inbox/{time.time_ns():020}/{sender}"

    def deliver(tx: godwit.Transaction) -> None:
        friend = tx.entity("users", recipient, passive=True)
        email_of(friend)
        friend.put(key, text)

    db.transact(deliver)


def close_account(db: godwit.Client, id: str) -> None:
    def close(tx: godwit.Transaction) -> None:
        user = tx.entity("users", id)
        tx.delete(f"logins/{email_of(user)}")
        user.destroy()

    db.transact(close)


def follow_carts(db: godwit.Client) -> Generator[dict[str, set[str]], None, None]:
    """Yields the ids of the users who have each item in their cart, now and after changes."""
    shoppers: dict[str, set[str]] = defaultdict(set)

    def record(id: str, key: bytes, pair: godwit.KeyValue | None) -> None:
        if key.startswith(b"cart/"):
            ids = shoppers[key.removeprefix(b"cart/").decode()]
            if pair:
                ids.add(id)
            else:
                ids.discard(id)

    users = db.collection("users")
    snapshot = users.snapshot()
    for row in users.scan(snapshot=snapshot):
        record(row.id, row.pair.key, row.pair)
    yield shoppers
    with users.watch(snapshot=snapshot) as batches:
        for batch in batches:
            for event in batch:
                record(event.id, event.key, event.pair)
            yield shoppers


def main(db: godwit.Client) -> None:
    domain = f"{secrets.token_hex(4)}.example.com"
    ann, bob = sign_up(db, f"ann@{domain}"), sign_up(db, f"bob@{domain}")
    try:
        sign_up(db, f"ann@{domain}")
    except ValueError as refusal:
        print("refused:", refusal)

    send(db, bob, ann, "Try the tea")
    print("inbox:", [pair.value.decode() for pair in db.entity("users", ann).scan("inbox/")])
    add_to_cart(db, ann, "tea")

    with closing(follow_carts(db)) as index:
        print("Ann wants tea:", ann in next(index)["tea"])
        close_account(db, ann)
        add_to_cart(db, bob, "tea")
        next(shoppers for shoppers in index if shoppers["tea"] & {ann, bob} == {bob})  # The index lags.
        print("only Bob wants tea")

    empty_cart(db, bob)
    print("keys left:", [db.entity("users", id).count() for id in (ann, bob)])
    print("Ann's email is free:", db.get(f"logins/ann@{domain}") is None)


if __name__ == "__main__":
    with godwit.Client(os.environ.get("GODWIT_CONNECT", "127.0.0.1:7420")) as client:
        main(client)
