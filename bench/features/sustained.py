"""Measures sustained puts with request ids in lanes on one shard, beside etcd's puts, which have no ids.

The stores take turns under the same driver. A store's CPU time counts for the whole run, so that it includes
the checkpoints and garbage collection that fall into the other's turns.
"""

import math
import random
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from itertools import count

from apis import CONCURRENCY, EtcdApi, StoreApi, numbered
from servers import Etcd, Godwit, Server
from table import Section, Table
from wires import Call, Grpc

TURN_S = 10
KEYS = 100_000
ONE_SHARD = ("shards.accesses_max_per_s=0", "shards.affinity_gain_min_ppm=0", "shards.bytes_max=0")
# Godwit's retention period, and room for it.
ETCD_FLAGS = ("--auto-compaction-retention=5m", f"--quota-backend-bytes={64 << 30}")

Lane = Iterator[str]


def new_lane(rng: random.Random) -> Lane:
    """The ids of docs/reference/api.md, "Higher rates"."""
    name = str(uuid.uuid4())
    return (f"godwit-lane/{name}/{number}/{rng.getrandbits(128):032x}" for number in count())


class Load:
    """The clients of one store, each with one put in flight, and their totals."""

    def __init__(self, server: Server, clients: int, seed: int) -> None:
        self.puts, self.refusals, self.seconds = 0, 0, 0.0
        self.turn_rates: list[float] = []
        self._server, self._rng = server, random.Random(seed)
        self._idle = [new_lane(self._rng) for _ in range(clients)]
        self._began_cpu = server.cpu()

    def take_turn(self, seconds: float) -> None:
        """Starts puts for so long, and waits for their outcomes. A refused put is not repeated."""
        # A new connection, since `Grpc` never renews its window, and answers no pings between turns.
        with closing(Grpc(self._server.address)) as wire:
            api = (StoreApi if isinstance(self._server, Godwit) else EtcdApi)(wire, self._rng)
            running: dict[Call, Lane] = {}
            began, puts_before = time.monotonic(), self.puts
            while (is_open := time.monotonic() < began + seconds) or running:
                while is_open and self._idle:
                    lane = self._idle.pop()
                    running[self._start(api, lane)] = lane
                    # Otherwise the server would rest while the driver prepares all puts.
                    if len(self._idle) % CONCURRENCY == 0:
                        wire.flush()
                for call in wire.poll():
                    if call.is_done:
                        self._finish(call, running.pop(call))
            elapsed = time.monotonic() - began
        self.seconds += elapsed
        self.turn_rates.append((self.puts - puts_before) / elapsed)

    def figures(self) -> dict[str, float]:
        self._server.settle()
        return {
            "Puts a second": self.puts / self.seconds,
            "In the slowest turn": min(self.turn_rates),
            "CPU µs": (self._server.cpu() - self._began_cpu) * 1e6 / max(1, self.puts),
            "Refused": self.refusals,
        }

    def _start(self, api: StoreApi | EtcdApi, lane: Lane) -> Call:
        method, message = api.put(numbered(b"k/", self._rng.randrange(KEYS)))
        if isinstance(api, StoreApi):
            message["5 requestId"] = next(lane)
        return api.wire.start(api.route(method), message)

    def _finish(self, call: Call, lane: Lane) -> None:
        if call.body:
            self.puts += 1
            self._idle.append(lane)
        else:
            self.refusals += 1
            # The put may still arrive, so the clients give up its lane too.
            self._idle.append(new_lane(self._rng))


def measure(seconds: int, clients: int, seed: int, table: Table) -> None:
    """Each store is under load for `seconds`."""
    turns = math.ceil(seconds / TURN_S)
    with Godwit() as godwit, Etcd() as etcd:
        godwit.start(*ONE_SHARD, splits=[])
        etcd.start(*ETCD_FLAGS)
        loads = {"Godwit": Load(godwit, clients, seed), "etcd": Load(etcd, clients, seed)}
        for turn in range(1, turns + 1):
            for name, load in loads.items():
                began_cpu = time.process_time()
                load.take_turn(seconds / turns)
                driver = (time.process_time() - began_cpu) * turns / seconds
                outcome = f"{load.turn_rates[-1]:,.0f} puts a second, {load.refusals} refused so far"
                print(
                    f"{turn}/{turns} {name}: {outcome}; the driver took {driver:.0%} of a core",
                    file=sys.stderr,
                )
        section = Section(f"Puts with request ids for {seconds} s, to etcd", {"Godwit": "etcd"})
        for name, load in loads.items():
            for feature, value in load.figures().items():
                table.note(section, feature, name, value)
