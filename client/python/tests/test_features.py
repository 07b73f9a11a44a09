"""What the client concludes from a host's answer to `Features`, and the request ids that it then sends."""

import asyncio
import os
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from fake import FakeHost
from godwit import Client, UnavailableError, UnsupportedError
from godwit._connection import CLOSED, Connection
from godwit._routes import Route
from godwit._transport import _check_version
from support import TIMEOUT_S


@pytest.fixture
def host() -> Iterator[FakeHost]:
    host = FakeHost(1)
    yield host
    host.stop()


def test_a_cluster_below_version_9_is_refused(host: FakeHost) -> None:
    host.features.remove("lanes")
    with Client(host.endpoint) as client, pytest.raises(UnsupportedError, match="cluster version 9"):
        client.put("a", "")
    assert host.puts == 0


def test_a_restarted_host_of_release_0_6_is_used(host: FakeHost) -> None:
    host.unconfirmed = [host.features.pop()]
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        assert client.put("a", "") == 1


def test_a_host_is_asked_once(host: FakeHost) -> None:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        client.entity("users", "ann").pin()
        client.put("a", "")
    assert host.listings == 1


def test_a_connection_that_is_closed_just_before_the_question_is_unavailable(host: FakeHost) -> None:
    async def ask() -> None:
        connection = Connection(Route(host.endpoint), None)
        connection.close()  # As the timer does with a spare connection that has no call yet.
        await _check_version(connection, TIMEOUT_S)

    with pytest.raises(UnavailableError, match=CLOSED):
        asyncio.run(ask())


def test_writes_go_in_lanes(host: FakeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        for _ in range(3):
            client.put("a", "")
        # The client takes itself for a forked copy.
        monkeypatch.setattr("godwit._lanes.os", SimpleNamespace(getpid=lambda: -1, urandom=os.urandom))
        client.put("a", "")
    lanes, numbers = zip(*(request_id.split("/")[1:3] for request_id in host.request_ids), strict=True)
    assert numbers == ("0", "1", "2", "0")
    assert lanes[0] == lanes[1] == lanes[2] != lanes[3]
