"""Measures how many round trips between regions two transactions take.

It starts three local hosts in three emulated regions, under the default survival goal, and divides each
transaction's time by the round-trip time. The program is `$GODWIT`, or else `godwit` on the PATH.
"""

import argparse
import itertools
import json
import os
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import godwit

REGIONS = "a", "b", "c"
COUNTERS = "clicks", "orders", "visits"
PROGRAM = os.environ.get("GODWIT", "godwit")
# Settings and credentials for another cluster must not apply to this one.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("GODWIT_")}
START_TIMEOUT_S = 180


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


def command(endpoint: str, *arguments: str) -> str:
    line = [PROGRAM, "--connect", endpoint, *arguments]
    return subprocess.run(line, env=ENVIRONMENT, check=True, capture_output=True, text=True).stdout


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(subprocess.CalledProcessError):
            if condition():
                return
        time.sleep(0.5)
    raise TimeoutError(f"waited {START_TIMEOUT_S} s for {what}")


def free_endpoints() -> dict[str, str]:
    with ExitStack() as stack:
        held = {region: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for region in REGIONS}
        return {region: f"127.0.0.1:{each.getsockname()[1]}" for region, each in held.items()}


@contextmanager
def hosts(directory: Path, rtt_ms: int) -> Iterator[dict[str, str]]:
    """Yields the endpoint of each region, whose one zone has its name."""
    endpoints, matrix, zones = free_endpoints(), directory / "rtt.csv", directory / "zones.csv"
    pairs = itertools.combinations(REGIONS, 2)
    matrix.write_text("from,to,rtt_ms\n" + "".join(f"{one},{other},{rtt_ms}\n" for one, other in pairs))
    zones.write_text("address,zone\n" + "".join(f"{at},{zone}\n" for zone, at in endpoints.items()))
    shared = [f"--join={','.join(endpoints.values())}", f"--rtt-matrix={matrix}", f"--rtt-addresses={zones}"]
    with ExitStack() as stack:
        for name, at in endpoints.items():
            own = [f"--data-dir={directory / name}", f"--listen={at}", f"--region={name}", f"--zone={name}"]
            log = stack.enter_context((directory / f"{name}.log").open("w"))
            host = subprocess.Popen(
                [PROGRAM, "serve", *own, *shared], env=ENVIRONMENT, stdout=log, stderr=log
            )
            stack.enter_context(host)
            stack.callback(host.kill)
        yield endpoints


def is_settled(endpoint: str) -> bool:
    """Whether each shard has a voter in each region, and none is moving."""
    replicas = json.loads(command(endpoint, "admin", "replicas", "--json"))["replicas"]
    voters = [each["shard_id"] for each in replicas if each["role"] in ("leader", "voter")]
    status = json.loads(command(endpoint, "admin", "status", "--json"))
    is_replicated = all(voters.count(each["shard_id"]) == len(REGIONS) for each in replicas)
    return len(set(voters)) > 1 and is_replicated and status["migrations_active"] == 0


def has_slots(endpoint: str) -> bool:
    """Whether each region leads a shard for its entities."""
    shards = json.loads(command(endpoint, "admin", "shards", "--json"))["shards"]
    return len({each["home"] for each in shards if each["start"].startswith("users/at/")}) == len(REGIONS)


def initialize(endpoint: str) -> None:
    wait_for("the hosts", lambda: command(endpoint, "init", "--hosts=3") is not None)
    wait_for("the replicas", lambda: is_settled(endpoint))
    command(endpoint, "collection", "create", "users")
    wait_for("the slots", lambda: has_slots(endpoint) and is_settled(endpoint))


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
    with tempfile.TemporaryDirectory() as directory, hosts(Path(directory), flags.rtt_ms) as endpoints:
        initialize(endpoints[REGIONS[0]])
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
