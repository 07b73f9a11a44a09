"""A client for python.rs. Its arguments are endpoints, and it answers each line of its input with one line."""

import sys
from contextlib import ExitStack

import godwit

TIMEOUT_S = 4.0


def serve(db: godwit.Client, held: ExitStack, words: list[str]) -> int:
    match words:
        case ["add", key, delta]:
            return db.add(key, int(delta))
        case ["lock", key, ttl, wait]:
            return held.enter_context(db.lock(key, ttl=float(ttl), wait=float(wait))).token
        case ["unlock"]:
            held.close()
            return 0
    raise ValueError(words)


def main() -> None:
    with godwit.Client(sys.argv[1:], timeout=TIMEOUT_S) as db, ExitStack() as held:
        for line in sys.stdin:
            try:
                print(serve(db, held, line.split()))
            except godwit.GodwitError as error:
                print("unknown" if error.maybe_applied else "failed")
            except TimeoutError:
                print("failed")


main()
