"""Measures how many round trips between regions two transactions take.

It starts three local hosts in three emulated regions, under the default survival goal, and divides each
transaction's time by the round-trip time. The program is `$GODWIT`, or else `godwit` on the PATH.
"""

import argparse
import statistics
import time
from collections.abc import Callable

import godwit
import regions

REGIONS = "a", "b", "c"
COUNTERS = "clicks", "orders", "visits"


def update(db: godwit.Client, id: str) -> None:
    """Reads three keys of an entity, and writes them."""

    def count(tx: godwit.Transaction) -> None:
        user = tx.entity("users", id)
        for key, value in zip(COUNTERS, user.get_many(COUNTERS), strict=True):
            user.put(key, str(int(value or 0) + 1))

    db.transact(count)


def transfer(db: godwit.Client, payer: str, payee: str) -> None:
    """Reads and writes a key in each of two entities."""

    def pay(tx: godwit.Transaction) -> None:
        source, target = tx.entity("users", payer), tx.entity("users", payee)
        debit, credit = tx.get_many([(source, "balance"), (target, "balance")])
        source.put("balance", str(int(debit or 0) - 1))
        target.put("balance", str(int(credit or 0) + 1))

    db.transact(pay)


def create_user(endpoint: str, id: str) -> None:
    with godwit.Client(endpoint, timeout=60) as db:
        db.entity("users", id).put("balance", "100")
        update(db, id)


def seconds_of(call: Callable[..., None], *arguments: object) -> float:
    start = time.perf_counter()
    call(*arguments)
    return time.perf_counter() - start


def measure(endpoints: dict[str, str], home: str, run: int) -> tuple[float, float]:
    """The seconds of an update and of a transfer. The home's host has never seen the payee."""
    others = [region for region in REGIONS if region != home]
    payer, payee = f"payer-{home}{run}", f"payee-{home}{run}"
    create_user(endpoints[home], payer)
    create_user(endpoints[others[run % len(others)]], payee)
    with godwit.Client(endpoints[home], timeout=60) as db:
        updating = seconds_of(update, db, payer)
    with godwit.Client(endpoints[home], timeout=60) as db:
        return updating, seconds_of(transfer, db, payer, payee)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rtt-ms", type=int, default=200, help="between any two regions")
    parser.add_argument("--runs", type=int, default=5, help="from each region")
    flags = parser.parse_args()
    if flags.rtt_ms < 1 or flags.runs < 1:
        parser.error("--rtt-ms and --runs must be at least 1")
    with regions.cluster({name: name for name in REGIONS}, lambda *_: flags.rtt_ms, "users") as hosts:
        endpoints = {zone: host.endpoint for zone, host in hosts.items()}
        print(f"Round trips of {flags.rtt_ms} ms: the median of {flags.runs} runs, and their range")
        for home in REGIONS:
            runs = [measure(endpoints, home, run) for run in range(flags.runs)]
            for name, seconds in zip(("update", "transfer"), zip(*runs, strict=True), strict=True):
                trips = [each * 1_000 / flags.rtt_ms for each in seconds]
                median = statistics.median(trips)
                print(
                    f"{name:8} from {home}: {median:.1f} ({min(trips):.1f} to {max(trips):.1f})", flush=True
                )


if __name__ == "__main__":
    main()
