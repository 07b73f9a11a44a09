"""Each program has its own process, since monkey patching cannot be undone."""

import subprocess
import sys

import pytest

from godwit.testing import DevCluster
from support import TIMEOUT_S

PATCH = "import gevent.monkey; gevent.monkey.patch_all()"
PREPARE = "import grpc.experimental.gevent; grpc.experimental.gevent.init_gevent()"
WORK = f"""
db = godwit.Client(sys.argv[1], timeout={TIMEOUT_S})
with db.watch("a") as changes:
    waiter = gevent.spawn(changes.next)
    gevent.sleep(0.1)
    assert db.put("a", "") == waiter.get().revision

def hold(held):
    with db.lock("z", ttl=3600):
        held.set()
        gevent.sleep(3600)

first, second = gevent.event.Event(), gevent.event.Event()
holder = gevent.spawn(hold, first)
first.wait()
successor = gevent.spawn(hold, second)
holder.kill()
second.wait()
successor.kill()
assert db.leader("z") is None
"""


def execute(cluster: DevCluster, *lines: str) -> str:
    command = [sys.executable, "-c", "\n".join(["import godwit, sys", *lines]), cluster.endpoints[0]]
    done = subprocess.run(command, stderr=subprocess.PIPE, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0 or done.stderr
    return done.stderr


@pytest.mark.parametrize(
    "lines",
    [
        (PATCH, "godwit.Client(sys.argv[1])"),
        ("db = godwit.Client(sys.argv[1])", PATCH, "db.get('a')"),
        (PATCH.replace("()", "(thread=False)"), PREPARE, "godwit.AsyncClient(sys.argv[1])"),
    ],
    ids=["at once", "patched later", "patched partly"],
)
def test_gevent_is_refused_with_advice(godwit_cluster: DevCluster, lines: tuple[str, ...]) -> None:
    assert "RuntimeError: godwit needs grpcio's gevent mode" in execute(godwit_cluster, *lines)


@pytest.mark.usefixtures("db")
def test_the_advice_works(godwit_cluster: DevCluster) -> None:
    assert "Traceback" not in execute(godwit_cluster, PATCH, PREPARE, WORK)
