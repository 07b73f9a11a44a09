"""Faults and waits. Timeouts are long, except where a test expects them to run out."""

import itertools
import json
import math
import os
import select
import signal
import socket
import socketserver
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from godwit import UnavailableError
from godwit.testing import DevCluster, dev_cluster

TIMEOUT_S = 120


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        with suppress(UnavailableError, subprocess.CalledProcessError):
            if condition():
                return
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.05)


def shard_of(cluster: DevCluster, key: str) -> Any:
    shards = json.loads(cluster.run("admin", "shards", "--json"))["shards"]
    return max((shard for shard in shards if shard["start"] <= key), key=lambda shard: shard["start"])


def split(cluster: DevCluster, key: str) -> None:
    def is_done() -> bool:
        shard = shard_of(cluster, key)
        if shard["start"] == key:
            return True
        cluster.run("admin", "split", str(shard["shard_id"]), "--at", key, "--wait")
        return False

    eventually(is_done)


def merge(cluster: DevCluster, lower_key: str, upper_key: str) -> None:
    def is_done() -> bool:
        lower = shard_of(cluster, lower_key)["shard_id"]
        if lower == shard_of(cluster, upper_key)["shard_id"]:
            return True
        cluster.run("admin", "merge", str(lower), "--wait")
        return False

    eventually(is_done)


def kill(cluster: DevCluster, endpoint: str) -> None:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_host = f"PPid:\t{cluster.pid}\n".encode() in (process / "status").read_bytes()
            if is_host and f"--listen={endpoint}\0" in (process / "cmdline").read_text():
                os.kill(int(process.name), signal.SIGKILL)
                return
    raise AssertionError(f"no host listens on {endpoint}")


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards to hosts in turn. Drops replies beyond `reply_bytes`, and closes connections while `down`."""

    daemon_threads = True

    def __init__(self, *targets: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"
        self.reply_bytes = math.inf
        self.reply_delay = 0.0
        self.down = False
        self.connections: set[object] = set()
        self._ports = itertools.cycle([int(target.rpartition(":")[2]) for target in targets])
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def finish_request(self, request: Any, client_address: object) -> None:
        self.connections.add(client_address)
        self._forward(request)
        self.connections.remove(client_address)

    def _forward(self, request: Any) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", next(self._ports))) as host:
            while not self.down:
                for source in select.select([request, host], [], [], 0.05)[0]:
                    chunk = source.recv(1 << 16)
                    if not chunk or self.down:
                        return
                    if source is request:
                        host.sendall(chunk)
                    elif self.reply_bytes > 0:
                        self.reply_bytes -= len(chunk)
                        time.sleep(self.reply_delay)
                        request.sendall(chunk)


def two_regions(directory: Path) -> Iterator[DevCluster]:
    """The first endpoint is in `us`, and the second in `eu`. Nothing moves by itself."""
    with dev_cluster(directory, "--regions=2", "--hosts=3") as cluster:
        cluster.run("collection", "create", "users")
        cluster.run("admin", "pause", "balance")
        yield cluster
