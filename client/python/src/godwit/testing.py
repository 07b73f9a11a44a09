"""pytest fixtures that run `godwit dev`. The program is `$GODWIT`, or else `godwit` on the PATH."""

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from . import Client, InvalidError

# Another process can take a free port before its host listens.
START_ATTEMPTS = 3


@dataclass(frozen=True)
class DevCluster:
    """A running cluster. `pid` is that of `godwit dev`, whose children are the hosts."""

    endpoints: list[str]
    pid: int

    def run(self, *arguments: str) -> str:
        """Runs a `godwit` command against the cluster, and returns its output."""
        command = [_program(), "--connect", ",".join(self.endpoints), *arguments]
        return subprocess.check_output(command, env=_environment(), text=True)


@contextmanager
def dev_cluster(directory: Path, *flags: str) -> Iterator[DevCluster]:
    """Runs `godwit dev` with `flags` on free ports, with its data and logs in an existing directory."""
    for attempt in range(START_ATTEMPTS):
        log, data = directory / "dev.log", directory / f"data{attempt}"
        command = [_program(), "dev", "--port=0", f"--data-dir={data}", *flags]
        with (
            log.open("w") as out,
            subprocess.Popen(command, env=_environment(), stdout=out, stderr=out) as dev,
        ):
            try:
                # `godwit dev` has its own timeouts for starting and stopping.
                while dev.poll() is None:
                    if "Godwit is ready" in log.read_text():
                        yield DevCluster((data / "addresses").read_text().strip().split(","), dev.pid)
                        return
                    time.sleep(0.05)
            finally:
                dev.terminate()
    raise RuntimeError(f"godwit dev exited with {dev.returncode}: {log.read_text()}")


@pytest.fixture(scope="session")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster of one host, shared by all tests."""
    with dev_cluster(tmp_path_factory.mktemp("godwit")) as cluster:
        yield cluster


@pytest.fixture
def godwit_client(godwit_cluster: DevCluster) -> Iterator[Client]:
    """A client of `godwit_cluster`, whose keys and entities are deleted before the test.

    Collections stay. A scan of plain keys that covers one shows a tombstone for each entity that was
    destroyed in the last six minutes.
    """
    with Client(godwit_cluster.endpoints, timeout=60) as client:
        collections: set[bytes] = set()
        for pair in client.scan():
            name, slash, _ = pair.key.partition(b"/")
            try:
                if not (slash and name in collections):
                    client.delete(pair.key)
            except InvalidError:  # The key belongs to a collection.
                collections.add(name)
        for collection in map(bytes.decode, collections):
            for location in client.entities(collection):
                client.entity(collection, location.id).destroy()
        yield client


def _program() -> str:
    name = os.environ.get("GODWIT", "godwit")
    if program := shutil.which(name):
        return program
    raise FileNotFoundError(f"cannot find {name}: put godwit on the PATH, or set GODWIT to its path")


def _environment() -> dict[str, str]:
    """Leaves out settings and credentials that are meant for another cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith("GODWIT_")}
