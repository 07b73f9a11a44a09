"""One Godwit host, one etcd member and one PostgreSQL, each on loopback in a temporary folder, with fsync."""

import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from processes import TIMEOUT_S, cpu_seconds, etcd_program, eventually, godwit_program, reap, run
from wires import connect, split_address

# Keys from here on lie in Godwit's second shard.
SPLIT = "x"


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Server:
    """A process with a folder of its own. Leaving its `with` block ends the one and deletes the other."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="features-"))
        self.address = free_address()
        self._process: subprocess.Popen[bytes] | None = None
        self._ended_seconds = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)

    def launch(self, *command: str | Path, user: str | None = None) -> None:
        """Starts the process, and waits until it takes connections."""
        with (self.folder / "log").open("ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, user=user, cwd=self.folder)
        self._process = process

        def connect_once() -> None:
            if process.poll() is not None:
                self._process = None
                raise SystemExit(f"{command[0]} ended: {(self.folder / 'log').read_text()[-600:]}")
            connect(self.address).close()

        eventually(connect_once)

    def stop(self) -> None:
        if self._process:
            self._process.terminate()
            self._ended_seconds += reap(self._process)
            self._process = None

    def cpu(self) -> float:
        """In seconds, over all restarts."""
        return self._ended_seconds + (cpu_seconds(self._process.pid) if self._process else 0)

    def settle(self) -> None:
        """Waits until background work has ended, for five seconds at most."""
        for _ in range(33):
            began = self.cpu()
            time.sleep(0.15)
            if self.cpu() - began < 0.003:
                return

    def cost(self, command: Callable[[], float]) -> float:
        """The CPU time that `command` returns as its own, plus this server's until it is idle again."""
        self.settle()
        began = self.cpu()
        own = command()
        self.settle()
        return own + self.cpu() - began


class Godwit(Server):
    def __init__(self) -> None:
        super().__init__()
        self.etcd_address, self._metrics_address = free_address(), free_address()

    def start(self, *settings: str, splits: Sequence[str] = (SPLIT,)) -> None:
        """The first start creates a cluster, with a shard from each of `splits` on."""
        is_new = not (self.folder / "data").exists()
        self.launch(
            *(godwit_program(), "serve", "--data-dir", self.folder / "data", "--zone", "z"),
            *("--listen", self.address, "--listen-etcd", self.etcd_address),
            *("--listen-metrics", self._metrics_address),
            *(f"--set={setting}" for setting in settings),
        )
        if is_new:
            path = self.folder / "splits"
            path.write_text("".join(f"{key}\n" for key in splits))
            self.cli("init", "--replication-factor", "1", *([f"--split-at={path}"] if splits else []))
        eventually(lambda: self._page("readyz"))
        eventually(lambda: self.cli("kv", "count"))

    def restart(self, *settings: str) -> None:
        self.stop()
        self.start(*settings)

    def gauge(self, name: str) -> float:
        return sum(map(float, re.findall(rf"(?m)^godwit_{name}(?:{{.*}})? (\S+)", self._page("metrics"))))

    def cli(self, *arguments: str | Path) -> float:
        """Returns the command's CPU time."""
        return run(godwit_program(), "--connect", self.address, *arguments)

    def create_collection(self, name: str) -> None:
        self.cli("collection", "create", name)
        listing: list[str | Path] = [godwit_program(), "--connect", self.address, "collection", "list"]
        eventually(lambda: b"placing" not in subprocess.check_output(listing))

    def await_keyspace(self) -> None:
        eventually(lambda: run(etcd_program("etcdctl"), "--endpoints", self.etcd_address, "get", "ready"))

    def _page(self, name: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self._metrics_address}/{name}", timeout=TIMEOUT_S) as response:
            return str(response.read().decode())


class Etcd(Server):
    def start(self, *flags: str) -> None:
        url, peer = f"http://{self.address}", f"http://{free_address()}"
        self.launch(
            *(etcd_program("etcd"), "--data-dir", self.folder / "data", "--log-level", "error"),
            *("--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer),
            *("--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}", *flags),
        )
        eventually(lambda: self.cli("get", "ready"))

    def cli(self, *arguments: str | Path) -> float:
        """Returns the command's CPU time."""
        timeout = f"--command-timeout={TIMEOUT_S}s"
        return run(etcd_program("etcdctl"), "--endpoints", self.address, timeout, *arguments)


class Postgres(Server):
    """It has the table `kv`, with a primary key."""

    def __init__(self, programs: Path) -> None:
        super().__init__()
        self._programs = programs

    def __exit__(self, *_: object) -> None:
        # A kill would leave its children and its shared memory behind.
        self.stop()
        super().__exit__()

    def start(self) -> None:
        # PostgreSQL refuses to run as root.
        user, data = "nobody" if os.geteuid() == 0 else None, self.folder / "data"
        if user:
            shutil.chown(self.folder, user)
        initdb = [str(self._programs / "initdb"), "-D", str(data), "-U", "bench", "-A", "trust", "--locale=C"]
        subprocess.run([*initdb, "--no-sync"], user=user, cwd=self.folder, check=True, capture_output=True)
        host, port = split_address(self.address)
        listeners = ("-h", host, "-p", str(port), "-k", str(self.folder))
        self.launch(self._programs / "postgres", "-D", data, *listeners, user=user)
        eventually(lambda: self.sql("create table kv (key text primary key, value text)"))

    def sql(self, statement: str) -> float:
        """Returns the CPU time of `psql`."""
        url = f"postgresql://bench@{self.address}/postgres"
        return run(self._programs / "psql", "-X", url, "-c", statement)
