"""Measures the chat of chat.py on six local hosts in three emulated regions, under the survival goal `zone`.

In this order: ten writers to one channel, a scan from another region, a large team that changes its
region, and the loss of a region.
"""

import argparse
import itertools
import json
import secrets
import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import chat
import godwit
import regions

ZONES = {f"{region}{number}": region for number in (1, 2) for region in ("us", "eu", "ap")}
RTT_MS = {("eu", "us"): 80, ("ap", "us"): 150, ("ap", "eu"): 200}
NEAR_MS = 2
WRITERS = 10
OUTAGE_GRACE_S = 15


def rtt_ms(one: str, other: str) -> int:
    return RTT_MS.get((min(one, other), max(one, other)), NEAR_MS)


class Member:
    """The founder of a workspace."""

    def __init__(self, db: godwit.Client) -> None:
        self.db, self.email = db, f"{secrets.token_hex(4)}@example.com"
        self.team = chat.sign_up(db, self.email)

    def post(self, text: str = "hello") -> None:
        chat.post(self.db, self.team, "general", self.email, text)

    def post_unordered(self) -> None:
        """As `post`, but under a random key."""

        def put(tx: godwit.Transaction) -> None:
            workspace = tx.entity("teams", self.team)
            workspace.get(f"members/{self.email}")
            workspace.put(f"messages/random/{secrets.token_hex(8)}", f"{self.email}: hello")

        self.db.transact(put)

    def is_local(self) -> bool:
        """Whether most posts take less than a round trip to another region."""
        seconds = []
        for _ in range(5):
            start = time.monotonic()
            self.post()
            seconds.append(time.monotonic() - start)
        return statistics.median(seconds) * 1_000 < min(RTT_MS.values())


def rate(call: Callable[[], None], seconds: float = 3) -> float:
    end = time.monotonic() + seconds

    def repeat(_: int) -> int:
        calls = 0
        while time.monotonic() < end:
            call()
            calls += 1
        return calls

    with ThreadPoolExecutor(WRITERS) as pool:
        return sum(pool.map(repeat, range(WRITERS))) / seconds


def measure_appends(member: Member) -> None:
    rounds = [(rate(member.post), rate(member.post_unordered)) for _ in range(5)]
    ordered, unordered = map(statistics.median, zip(*rounds, strict=True))
    ratio = statistics.median(one / other for one, other in rounds)
    print(f"Posts a second: {ordered:.0f} in order, {unordered:.0f} without; ratio {ratio:.2f}")


def fill(member: Member, endpoint: str, messages: int) -> None:
    rows = (
        {"entity": f"teams/{member.team}", "key": f"messages/old/{n:08}", "value": "x" * 100}
        for n in range(messages)
    )
    regions.command(endpoint, "kv", "--origin=us1", "import", input="\n".join(map(json.dumps, rows)))


def measure_scan(db: godwit.Client, region: str) -> None:
    teams, start = db.collection("teams"), time.monotonic()
    keys = sum(1 for _ in teams.scan(snapshot=teams.snapshot()))
    print(f"A scan from {region}: {keys} keys, {keys / (time.monotonic() - start):.0f} a second")


def measure_move(member: Member, db: godwit.Client) -> None:
    """A failed call raises its error."""
    member.db, start = db, time.monotonic()
    regions.wait_for("the team to follow", member.is_local)
    print(f"The large team posts locally after {time.monotonic() - start:.0f} s, without a failed call")


def measure_outage(members: list[Member], lost: list[regions.Host]) -> None:
    shown: set[bytes] = set()

    def watch(member: Member) -> None:
        # This thread ends with the cluster.
        with suppress(godwit.GodwitError), closing(chat.follow(member.db, member.team, "general")) as screens:
            for screen in screens:
                shown.update(line.partition(b": ")[2] for line in screen)

    def succeeds(call: Callable[[], object]) -> bool:
        with suppress(godwit.GodwitError):
            call()
            return True
        return False

    for member in members:
        threading.Thread(target=watch, args=(member,), daemon=True).start()
    for host in lost:
        host.process.kill()
    time.sleep(OUTAGE_GRACE_S)
    texts, logins, posts = [secrets.token_hex(8) for _ in range(60)], 0, 0
    for member, text in zip(itertools.cycle(members), texts):
        logins += succeeds(partial(chat.log_in, member.db, member.email))
        posts += succeeds(partial(member.post, text))
    time.sleep(1)
    updates = sum(text.encode() in shown for text in texts)
    print(f"Without us, of {len(texts)} each: {logins} logins, {posts} posts and {updates} live updates")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=200_000, help="of the large team")
    flags = parser.parse_args()
    with regions.cluster(ZONES, rtt_ms, "teams", "--survive=zone") as hosts:
        first = hosts["us1"].endpoint
        regions.command(first, "admin", "rules", "prefix", "logins/", "--survive=region")
        us, eu, ap = (godwit.Client(hosts[f"{region}1"].endpoint) for region in ("us", "eu", "ap"))
        with us, eu, ap:
            large, others = Member(us), [Member(eu), Member(ap)]
            for member in large, *others:
                regions.wait_for("local posts", member.is_local)
            measure_appends(others[0])
            fill(large, first, flags.messages)
            measure_scan(eu, "eu")
            measure_scan(ap, "ap")
            measure_move(large, eu)
            measure_outage([large, *others], [hosts["us1"], hosts["us2"]])


if __name__ == "__main__":
    main()
