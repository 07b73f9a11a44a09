"""Measures `kv import` of a CSV file in random order, into a fresh host each time.

Without PostgreSQL, the rows have no peer.
"""

import random
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from apis import numbered, shuffled
from plan import Plan
from processes import godwit_program, postgres_programs, run
from proxy import Proxy
from servers import Godwit, Postgres
from table import Section, Table

NEAR = Section("`kv import` and host, to PostgreSQL's `COPY`: CPU µs", {"Godwit": "COPY"})
FAR = Section("`kv import` from 80 ms away", {"Godwit": ""})
KEYS_PER_SIZE = 40
KEYS_PER_ENTITY = 20
SHARDS = 25
ROUND_TRIP_S = 0.08


class Imports:
    def __init__(self, plan: Plan) -> None:
        rng = random.Random(plan.seed)
        self._keys = [key.decode() for key in shuffled(rng, b"k/", plan.size * KEYS_PER_SIZE)]
        self._value = rng.randbytes(50).hex()

    def keys(self) -> float:
        return self._into([])

    def sharded_keys(self) -> float:
        return self._into(
            [numbered(b"k/", len(self._keys) * at // SHARDS).decode() for at in range(1, SHARDS)]
        )

    def entities(self) -> float:
        ids = [key.removeprefix("k/") for key in self._keys[: len(self._keys) // KEYS_PER_ENTITY]]
        with Godwit() as host:
            host.start()
            host.create_collection("users")
            path = host.folder / "users.csv"
            path.write_text(
                "entity,key,value\n" + "".join(f"users/{id_},name,{self._value}\n" for id_ in ids)
            )
            return host.cost(lambda: host.cli("kv", "import", path)) * 1e6 / len(ids)

    def copy(self, programs: Path) -> float:
        with Postgres(programs) as postgres:
            postgres.start()
            statement = f"\\copy kv from '{self._write_rows(postgres.folder)}' csv header"
            seconds = postgres.cost(lambda: postgres.sql(statement) + postgres.sql("checkpoint"))
            return seconds * 1e6 / len(self._keys)

    def distant_rate(self) -> float:
        """Keys a second, from the command's start to its end."""
        with Godwit() as host, Proxy(host.address) as proxy:
            # A client goes to the address in the shard map, whichever it was given.
            host.start(f"advertise={proxy.address}")
            rows = self._write_rows(host.folder)
            proxy.round_trip_s, began = ROUND_TRIP_S, time.monotonic()
            run(godwit_program(), "--connect", proxy.address, "kv", "import", rows)
            seconds = time.monotonic() - began
            if proxy.passed_bytes < len(self._keys) * len(self._value):
                raise RuntimeError("the import went around the proxy")
            return len(self._keys) / seconds

    def _into(self, splits: Sequence[str]) -> float:
        with Godwit() as host:
            host.start(splits=splits)
            rows = self._write_rows(host.folder)
            return host.cost(lambda: host.cli("kv", "import", rows)) * 1e6 / len(self._keys)

    def _write_rows(self, folder: Path) -> Path:
        path = folder / "rows.csv"
        path.write_text("key,value\n" + "".join(f"{key},{self._value}\n" for key in self._keys))
        return path


def measure(plan: Plan, table: Table) -> None:
    imports, programs = Imports(plan), postgres_programs()
    cells = {
        "Imported key": imports.keys,
        f"Imported key, {SHARDS} shards": imports.sharded_keys,
        "Imported entity": imports.entities,
    }
    features, distant = list(filter(plan.includes, cells)), "Imported keys a second"
    if features and not programs:
        print("`pg_config` names no PostgreSQL server, so imports have no peer", file=sys.stderr)
    for _ in range(plan.rounds):
        copy = imports.copy(programs) if features and programs else None
        for feature in features:
            table.note(NEAR, feature, "Godwit", cells[feature]())
            if copy:
                table.note(NEAR, feature, "COPY", copy)
        if plan.includes(distant):
            table.note(FAR, distant, "Godwit", imports.distant_rate())
