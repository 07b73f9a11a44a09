"""What the client concludes from a host's answer to `Features`, or from its silence."""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from fake import FakeHost
from godwit import Client, UnavailableError, UnsupportedError
from godwit._connection import NOT_SENT, Connection
from godwit._routes import Route
from godwit._transport import _list_features
from support import TIMEOUT_S, eventually


@pytest.fixture
def host() -> Iterator[FakeHost]:
    host = FakeHost(1)
    yield host
    host.stop()


def test_a_move_waits_until_its_feature_is_confirmed(host: FakeHost, pool: ThreadPoolExecutor) -> None:
    host.unconfirmed, host.announced_version = ["retry_outcomes"], 9
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        moving = pool.submit(client.entity("users", "ann").move_to, "eu")
        eventually(lambda: host.listings >= 3)
        assert (client.put("a", ""), host.moves) == (1, 0)
        host.features.append("retry_outcomes")
        moving.result()
    assert host.moves == 1


def test_a_restarted_host_of_release_0_5_is_used(host: FakeHost) -> None:
    host.lists_features = False
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        assert client.put("a", "") == 1
        with pytest.raises(UnsupportedError, match="retry_outcomes"):
            client.entity("users", "ann").pin()


def test_a_restarted_host_of_release_0_4_is_not(host: FakeHost) -> None:
    host.lists_features, host.announced_version = False, 7
    with Client(host.endpoint, timeout=1) as client, pytest.raises(UnavailableError):
        client.put("a", "")
    assert host.puts == 0


def test_a_call_asks_a_host_at_version_8_once(host: FakeHost) -> None:
    host.creations = 1  # No reply is lost.
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        client.entity("users", "ann").create()
        client.put("a", "")
    assert host.listings == 1


def test_an_origin_and_a_cache_need_their_features(host: FakeHost) -> None:
    with Client(host.endpoint, origin="eu") as client, pytest.raises(UnsupportedError, match="origin"):
        client.put("a", "")
    with Client(host.endpoint) as client, pytest.raises(UnsupportedError, match="streams"), client.cache("a"):
        pass
    assert host.puts == 0


def test_a_connection_that_is_closed_just_before_the_question_is_unavailable(host: FakeHost) -> None:
    async def ask() -> None:
        connection = Connection(Route(host.endpoint), None)
        # As the timer does with a spare connection that has no call yet.
        asyncio.get_running_loop().call_soon(connection.close)
        await _list_features(connection, TIMEOUT_S)

    with pytest.raises(UnavailableError, match=NOT_SENT):
        asyncio.run(ask())


def test_writes_go_in_lanes_from_the_end_of_an_upgrade(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        client.put("a", "")
        host.features.append("lanes")
        for _ in range(258):
            client.put("a", "")
        # The client takes itself for a forked copy.
        monkeypatch.setattr("godwit._lanes.os", SimpleNamespace(getpid=lambda: -1, urandom=os.urandom))
        client.put("a", "")
    assert not any("/" in request_id for request_id in host.request_ids[:256])
    lanes, numbers = zip(*(request_id.split("/")[1:3] for request_id in host.request_ids[256:]), strict=True)
    assert numbers == ("0", "1", "2", "0")
    assert lanes[0] == lanes[1] == lanes[2] != lanes[3]
