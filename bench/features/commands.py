"""Measures exports, backups and other commands beside etcd's tools. A figure includes command and server.

The keys are written through the API, since `kv import` would sort them, and sorted rows are cheaper to scan.
"""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial

from apis import EtcdApi, StoreApi, shuffled
from plan import Plan
from processes import etcd_program, eventually, run
from servers import Etcd, Godwit, Server
from table import Section, Table
from wires import Grpc

SECTION = Section("Command and host, to etcd's tools: CPU µs", {"Godwit": "etcd"})
KEYS_PER_SIZE = 40
# Room for about a tenth of the rows.
CACHE_BYTES_PER_KEY = 24
FOLDED_INDEX_BYTES = 1 << 20
# Only versions beyond the retention period are folded.
FOLDING = (
    "limits.retention_ms=8000",
    "watch.progress_interval_ms=2000",
    f"index.bytes_max={FOLDED_INDEX_BYTES}",
)


class Commands:
    """One round. Each public method is a cell, and returns Godwit's and etcd's CPU seconds for a unit."""

    def __init__(self, plan: Plan, godwit: Godwit, etcd: Etcd) -> None:
        self._godwit, self._etcd, self._seed = godwit, etcd, plan.seed
        self._keys = shuffled(random.Random(plan.seed), b"k/", plan.size * KEYS_PER_SIZE)
        self._small_cache = f"checkpoint.row_cache_bytes={len(self._keys) * CACHE_BYTES_PER_KEY}"
        godwit.start()
        etcd.start()
        self._fill(godwit, self._keys)
        self._fill(etcd, self._keys)
        restart_from_files(godwit)

    def cached_export(self) -> tuple[float, float]:
        self._godwit.cli("kv", "export", "--prefix", "k/")
        return self._export(self._godwit)

    def random_export(self) -> tuple[float, float]:
        return self._uncached_export(self._keys)

    def ordered_export(self) -> tuple[float, float]:
        return self._uncached_export(sorted(self._keys))

    def folded_export(self) -> tuple[float, float]:
        with Godwit() as host:
            host.start(*FOLDING, self._small_cache)
            self._fill(host, self._keys)
            eventually(lambda: host.gauge("index_bytes") <= FOLDED_INDEX_BYTES)
            if not host.gauge("folded_replicas"):
                raise SystemExit(
                    "the host has too few keys to fold: raise --size, or choose rows with --only"
                )
            return self._export(host)

    def get(self) -> tuple[float, float]:
        keys = [key.decode() for key in self._keys[:10]]
        own = self._godwit.cost(lambda: sum(self._godwit.cli("kv", "get", key) for key in keys))
        peer = self._etcd.cost(lambda: sum(self._etcd.cli("get", key) for key in keys))
        return own / len(keys), peer / len(keys)

    def backup(self) -> tuple[float, float]:
        own = partial(self._godwit.cli, "backup", "create", self._godwit.folder / "timed")
        peer = partial(self._etcd.cli, "snapshot", "save", self._etcd.folder / "timed")
        return self._for_a_key(self._godwit, own), self._for_a_key(self._etcd, peer)

    def restore(self) -> tuple[float, float]:
        """etcd's figure includes the start of the restored member, which builds its index then."""
        backup, snapshot = self._godwit.folder / "backup", self._etcd.folder / "snapshot"
        self._godwit.cli("backup", "create", backup)
        self._etcd.cli("snapshot", "save", snapshot)
        with Godwit() as host, Etcd() as member:

            def restore_etcd() -> float:
                folder = member.folder / "data"
                seconds = run(etcd_program("etcdutl"), "snapshot", "restore", snapshot, "--data-dir", folder)
                member.start()
                return seconds

            host.start()
            own = self._for_a_key(host, partial(host.cli, "backup", "restore", backup))
            return own, self._for_a_key(member, restore_etcd)

    def deletion(self) -> tuple[float, float]:
        """It must come last."""
        own = partial(self._godwit.cli, "kv", "delete", "--prefix", "k/")
        peer = partial(self._etcd.cli, "del", "--prefix", "k/")
        return self._for_a_key(self._godwit, own), self._for_a_key(self._etcd, peer)

    def _uncached_export(self, keys: Sequence[bytes]) -> tuple[float, float]:
        with Godwit() as host:
            host.start()
            self._fill(host, keys)
            restart_from_files(host, self._small_cache)
            return self._export(host)

    def _export(self, host: Godwit) -> tuple[float, float]:
        own = partial(host.cli, "kv", "export", "--prefix", "k/")
        peer = partial(self._etcd.cli, "get", "--prefix", "k/", "-w", "json")
        return self._for_a_key(host, own), self._for_a_key(self._etcd, peer)

    def _for_a_key(self, server: Server, command: Callable[[], float]) -> float:
        return server.cost(command) / len(self._keys)

    def _fill(self, server: Server, keys: Sequence[bytes]) -> None:
        with closing(Grpc(server.address)) as wire:
            api = StoreApi if isinstance(server, Godwit) else EtcdApi
            api(wire, random.Random(self._seed)).fill(keys)


def restart_from_files(host: Godwit, *settings: str) -> None:
    """A host keeps its latest rows in memory until a checkpoint, even over a restart."""
    host.restart("checkpoint.interval_ms=100")
    time.sleep(1.5)
    host.settle()
    host.restart(*settings)


CELLS = {
    "Exported key, cached": Commands.cached_export,
    "Exported key, uncached": Commands.random_export,
    "Exported key, uncached, folded": Commands.folded_export,
    "Exported key, uncached, ordered": Commands.ordered_export,
    "Backed-up key": Commands.backup,
    "Restored key": Commands.restore,
    "`kv get`": Commands.get,
    "Key deleted by prefix": Commands.deletion,
}


def measure(plan: Plan, table: Table) -> None:
    features = list(filter(plan.includes, CELLS))
    for _ in range(plan.rounds if features else 0):
        with Godwit() as godwit, Etcd() as etcd:
            commands = Commands(plan, godwit, etcd)
            for feature in features:
                own, peer = CELLS[feature](commands)
                table.note(SECTION, feature, "Godwit", own * 1e6)
                table.note(SECTION, feature, "etcd", peer * 1e6)
