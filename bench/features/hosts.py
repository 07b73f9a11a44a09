"""Measures the servers' CPU time for each of the cells, through each interface.

A cell has fresh servers. Only the time until the last reply counts, not what a server defers.
"""

import random
from contextlib import closing
from typing import NamedTuple

from apis import CONCURRENCY, EtcdApi, StoreApi
from cells import CELLS, Cell, Scope, collection_of
from plan import Plan, Turn
from servers import Etcd, Godwit, Server
from table import Section, Table
from wires import Grpc, Json

SECTION = Section(
    "A host over gRPC, to etcd: CPU µs", {"gRPC": "etcd gRPC", "JSON": "etcd JSON", "keyspace": "etcd gRPC"}
)


class Interface(NamedTuple):
    name: str
    server: Server
    address: str
    api: type[StoreApi | EtcdApi]
    wire: type[Grpc | Json]


def measure(plan: Plan, table: Table) -> None:
    for cell in filter(lambda cell: plan.includes(cell.name), CELLS):
        rng = random.Random(plan.seed)
        with Godwit() as godwit, Etcd() as etcd:
            godwit.start()
            etcd.start()
            for turn in plan.turns(interfaces(cell, godwit, etcd)):
                micros = take_turn(cell, turn, rng)
                if not turn.is_warm_up:
                    table.note(SECTION, cell.name, turn.contender.name, micros)


def interfaces(cell: Cell, godwit: Godwit, etcd: Etcd) -> list[Interface]:
    found = [
        Interface("gRPC", godwit, godwit.address, StoreApi, Grpc),
        Interface("etcd gRPC", etcd, etcd.address, EtcdApi, Grpc),
        Interface("JSON", godwit, godwit.address, StoreApi, Json),
        Interface("etcd JSON", etcd, etcd.address, EtcdApi, Json),
    ]
    if cell.scope is Scope.KEYSPACES:
        godwit.await_keyspace()
        found.append(Interface("keyspace", godwit, godwit.etcd_address, EtcdApi, Grpc))
    return found


def take_turn(cell: Cell, turn: Turn[Interface], rng: random.Random) -> float:
    """Returns the CPU time for one unit, in microseconds."""
    interface, count = turn.contender, max(2, int(turn.size * cell.units_per_size))
    server = interface.server
    if cell.scope is Scope.ENTITIES and isinstance(server, Godwit):
        server.create_collection(collection_of(turn.prefix))
    with closing(interface.wire(interface.address)) as wire:
        api = interface.api(wire, rng)
        api.send(api.get(b"warm") for _ in range(CONCURRENCY))
        work = cell.prepare(api, turn.prefix, count)
        server.settle()
        began = server.cpu()
        work()
        return (server.cpu() - began) * 1e6 / count
