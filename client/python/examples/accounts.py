"""Accounts with unique emails, transfers, sessions, a cache and a leader. Start `godwit dev` first."""

import json
import os
import secrets
import time

import godwit

SESSION_TTL_S = 3_600


class RefusedError(Exception):
    """A request breaks a rule of the application."""


def register(db: godwit.Client, email: str, balance: int) -> str:
    """Returns the new account's key."""
    key = f"accounts/{secrets.token_hex(16)}"

    def create(tx: godwit.Transaction) -> None:
        if tx.get(f"emails/{email}") is not None:
            raise RefusedError("the email is taken")
        tx.put(f"emails/{email}", key)
        tx.put(key, json.dumps({"email": email, "balance": balance}))

    db.transact(create)
    return key


def transfer(db: godwit.Client, source: str, target: str, amount: int) -> None:
    def update(tx: godwit.Transaction) -> None:
        tx.get_many([source, target])  # One round trip for both. The gets below are answered from memory.
        for key, change in (source, -amount), (target, amount):
            if (value := tx.get(key)) is None:
                raise RefusedError("no such account")
            account = json.loads(value)
            account["balance"] += change
            if account["balance"] < 0:
                raise RefusedError("insufficient funds")
            tx.put(key, json.dumps(account))

    db.transact(update)


def balance_of(pair: godwit.KeyValue | None) -> int:
    return int(json.loads(pair.value)["balance"]) if pair else 0


def audit(db: godwit.Client) -> int:
    """Records the total as the leader. A leader that was replaced cannot overwrite its successor's."""
    with db.lock("audit/leader", value="auditor-1") as leader:
        total = sum(map(balance_of, db.scan("accounts/", snapshot=db.snapshot("accounts/"))))

        def record(tx: godwit.Transaction) -> None:
            tx.require(leader)
            tx.put("audit/total", str(total))

        db.transact(record)
        return total


def main(db: godwit.Client) -> None:
    domain = f"{secrets.token_hex(4)}.example.com"
    ann, bob = register(db, f"ann@{domain}", 100), register(db, f"bob@{domain}", 50)
    try:
        register(db, f"ann@{domain}", 0)
    except RefusedError as refusal:
        print("refused:", refusal)

    with db.cache("accounts/") as cache:
        transfer(db, ann, bob, 30)
        while balance_of(cache.get(ann)) == 100:  # The cache lags, but gets the transfer whole.
            time.sleep(0.01)
        print("balances:", [balance_of(cache.get(key)) for key in (ann, bob)])

        session = f"sessions/{secrets.token_hex(16)}"
        db.put(session, ann, ttl=SESSION_TTL_S)
        if pair := db.get(session):
            print("session's balance:", balance_of(cache.get(pair.value)))

    print("total:", audit(db))


if __name__ == "__main__":
    with godwit.Client(os.environ.get("GODWIT_CONNECT", "127.0.0.1:7420")) as client:
        main(client)
