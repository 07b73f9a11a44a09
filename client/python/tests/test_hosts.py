"""Which host the client uses, among fake ones. Checks are 20 times as frequent as usual."""

import gc
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fake import FakeHost
from godwit import Client, Leader, _connection, _failover
from support import TIMEOUT_S, Proxy, eventually

# Less than an attempt's share of `TIMEOUT_S`, so only a health check can end a stalled call in time.
PROMPT_S = 30


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[FakeHost]]:
    for name in "CHECK_INTERVAL_S", "RECONNECT_INTERVAL_S", "HOLD_DOWN_MIN_S":
        monkeypatch.setattr(_failover, name, getattr(_failover, name) / 20)
    monkeypatch.setattr(_connection, "HEALTH_TIMEOUT_S", PROMPT_S)
    hosts = [FakeHost(number) for number in range(3)]
    yield hosts
    for host in hosts:
        host.stop()


@pytest.fixture
def balancer(hosts: list[FakeHost]) -> Iterator[Proxy]:
    with Proxy(*(host.endpoint for host in hosts)) as proxy:
        yield proxy
        proxy.down = True
        proxy.shutdown()


@pytest.fixture
def name(hosts: list[FakeHost], monkeypatch: pytest.MonkeyPatch) -> str:
    """Python resolves it to all hosts, and gRPC to the first."""
    resolve = socket.getaddrinfo

    def answer(host: str, *arguments: Any, **options: Any) -> Any:
        if host != "localhost":
            return resolve(host, *arguments, **options)
        return [found for each in hosts for found in resolve("127.0.0.1", each.port, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    return f"localhost:{hosts[0].port}"


@pytest.fixture
def listed(hosts: list[FakeHost]) -> str:
    return ",".join(host.endpoint for host in hosts)


def connect(request: pytest.FixtureRequest, way: str) -> Client:
    endpoint = request.getfixturevalue(way)
    return Client(endpoint.endpoint if isinstance(endpoint, Proxy) else endpoint, timeout=TIMEOUT_S)


@pytest.mark.parametrize("way", ["listed", "name", "balancer"])
def test_calls_and_streams_leave_a_cut_off_host(
    request: pytest.FixtureRequest, hosts: list[FakeHost], pool: ThreadPoolExecutor, way: str
) -> None:
    with connect(request, way) as db, db.observe("a") as leaders:
        assert next(leaders) == Leader(0, b"")
        hosts[0].cut_off()
        hosts[1].cut_off()
        assert pool.submit(db.put, "a", "").result(PROMPT_S) == 2
        assert leaders.next(PROMPT_S) == Leader(2, b"")


def test_a_stream_alone_leaves_a_cut_off_host(hosts: list[FakeHost], balancer: Proxy) -> None:
    with Client(balancer.endpoint, timeout=TIMEOUT_S) as db, db.observe("a") as leaders:
        first = next(leaders)
        hosts[0].cut_off()
        assert leaders.next(PROMPT_S) != first
        eventually(lambda: len(balancer.connections) == 1)


@pytest.mark.parametrize("way", ["name", "balancer"])
def test_a_call_leaves_a_ready_host_that_fails_it(
    request: pytest.FixtureRequest, hosts: list[FakeHost], pool: ThreadPoolExecutor, way: str
) -> None:
    hosts[0].refuses = hosts[1].refuses = {b"a"}
    with connect(request, way) as db:
        assert pool.submit(db.put, "a", "").result(PROMPT_S) == 2


@pytest.mark.parametrize("way", ["listed", "name"])
def test_a_client_returns_to_the_first_ready_host(
    request: pytest.FixtureRequest, hosts: list[FakeHost], way: str
) -> None:
    with connect(request, way) as db:
        hosts[0].cut_off()
        hosts[1].cut_off()
        assert db.put("a", "") == 2
        hosts[1].heal()
        eventually(lambda: db.put("a", "") == 1)
        hosts[0].heal()
        eventually(lambda: db.put("a", "") == 0)


def test_a_call_that_fails_everywhere_moves_no_others(hosts: list[FakeHost], listed: str) -> None:
    for host in hosts:
        host.refuses = {b"lost"}
    with Client(listed, timeout=TIMEOUT_S) as db, ThreadPoolExecutor() as pool:
        failing = pool.submit(db.put, "lost", "")
        while hosts[2].puts < 2:
            assert db.put("a", "") == 0
        db.close()
        assert failing.exception()


def test_the_return_to_a_failing_host_backs_off(hosts: list[FakeHost], listed: str) -> None:
    hosts[0].refuses = {b"a"}
    with Client(listed, timeout=TIMEOUT_S) as db:
        began = time.monotonic()
        eventually(lambda: db.put("a", "") and hosts[0].puts >= 5)
        assert time.monotonic() - began >= (1 + 2 + 4 + 8) * _failover.HOLD_DOWN_MIN_S


def test_a_client_keeps_its_streams_if_no_host_is_ready(hosts: list[FakeHost], balancer: Proxy) -> None:
    with Client(balancer.endpoint, timeout=TIMEOUT_S) as db, db.observe("a") as leaders:
        next(leaders)
        for host in reversed(hosts):
            host.is_ready = False
        eventually(lambda: hosts[2].checks > 2)
        assert db.put("a", "") == 0


def test_a_forgotten_client_stops_its_checks(hosts: list[FakeHost], balancer: Proxy) -> None:
    hosts[0].is_ready, hosts[0].refuses = False, {b"a"}
    Client([hosts[0].endpoint, balancer.endpoint], timeout=TIMEOUT_S).put("a", "")
    eventually(lambda: gc.collect() >= 0 and not balancer.connections)
