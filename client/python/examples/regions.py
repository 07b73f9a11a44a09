"""A local cluster in emulated regions. The program is `$GODWIT`, or else `godwit` on the PATH."""

import itertools
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

PROGRAM = os.environ.get("GODWIT", "godwit")
# Settings and credentials for another cluster must not apply to this one.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("GODWIT_")}
TIMEOUT_S = 180
REPLICAS = 3


@dataclass(frozen=True)
class Host:
    endpoint: str
    process: subprocess.Popen[bytes]


def command(endpoint: str, *arguments: str, input: str = "") -> str:
    line = [PROGRAM, "--connect", endpoint, *arguments]
    return subprocess.run(
        line, env=ENVIRONMENT, input=input, check=True, capture_output=True, text=True
    ).stdout


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(subprocess.CalledProcessError):
            if condition():
                return
        time.sleep(0.5)
    raise TimeoutError(f"waited {TIMEOUT_S} s for {what}")


def free_endpoints(zones: Iterable[str]) -> dict[str, str]:
    with ExitStack() as stack:
        held = {zone: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for zone in zones}
        return {zone: f"127.0.0.1:{each.getsockname()[1]}" for zone, each in held.items()}


def is_settled(endpoint: str) -> bool:
    """Whether each shard has all its voters, and none is moving."""
    replicas = json.loads(command(endpoint, "admin", "replicas", "--json"))["replicas"]
    voters = [each["shard_id"] for each in replicas if each["role"] in ("leader", "voter")]
    status = json.loads(command(endpoint, "admin", "status", "--json"))
    is_replicated = all(voters.count(each["shard_id"]) >= REPLICAS for each in replicas)
    return len(set(voters)) > 1 and is_replicated and status["migrations_active"] == 0


@contextmanager
def cluster(
    region_of: Mapping[str, str], rtt_ms: Callable[[str, str], int], collection: str, *init: str
) -> Iterator[dict[str, Host]]:
    """Yields the host of each zone, once the collection is placed. `rtt_ms` takes two regions."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        endpoints, matrix, zones = free_endpoints(region_of), directory / "rtt.csv", directory / "zones.csv"
        pairs = itertools.combinations(region_of, 2)
        rows = (f"{one},{other},{rtt_ms(region_of[one], region_of[other])}\n" for one, other in pairs)
        matrix.write_text("from,to,rtt_ms\n" + "".join(rows))
        zones.write_text("address,zone\n" + "".join(f"{at},{zone}\n" for zone, at in endpoints.items()))
        shared = [
            f"--join={','.join(endpoints.values())}",
            f"--rtt-matrix={matrix}",
            f"--rtt-addresses={zones}",
        ]
        hosts = {}
        for zone, at in endpoints.items():
            own = [
                f"--data-dir={directory / zone}",
                f"--listen={at}",
                f"--region={region_of[zone]}",
                f"--zone={zone}",
            ]
            log = stack.enter_context((directory / f"{zone}.log").open("w"))
            process = subprocess.Popen(
                [PROGRAM, "serve", *own, *shared], env=ENVIRONMENT, stdout=log, stderr=log
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            hosts[zone] = Host(at, process)

        first = next(iter(endpoints.values()))
        wait_for("the hosts", lambda: command(first, "init", f"--hosts={len(hosts)}", *init) is not None)
        wait_for("the replicas", lambda: is_settled(first))
        command(first, "collection", "create", collection)
        wait_for("the slots", lambda: "ready" in command(first, "collection", "list") and is_settled(first))
        yield hosts
