"""Appends, alone and in transactions. `a/` and `z/` lie in different shards."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from godwit import (
    AsyncClient,
    AsyncTransaction,
    Client,
    PendingKey,
    Transaction,
    UsageError,
)
from godwit.testing import DevCluster, dev_cluster
from support import TIMEOUT_S, Proxy, eventually


def test_a_transaction_gets_its_keys_with_the_commit(db: Client) -> None:
    first = db.append("z/", "0", ttl=900)

    def post(tx: Transaction) -> list[PendingKey]:
        dropped = tx.append("b/", "dropped")
        tx.delete_range("b/")
        pending = [tx.append("a/", "1"), tx.append("z/", "2"), tx.append("z/", "3")]
        assert list(tx.scan("z/")) == [first]
        with pytest.raises(UsageError, match="not committed"):
            _ = pending[0].key
        return [dropped, *pending]

    dropped, one, two, three = db.transact(post)
    expected = [(one.key, b"1"), (first, b"0"), (two.key, b"2"), (three.key, b"3")]
    assert [(pair.key, pair.value) for pair in db.scan()] == expected
    assert [pair.key for pair in db.scan() if pair.expires_at] == [first]
    with pytest.raises(UsageError):
        _ = dropped.key


@pytest.mark.parametrize("prefixes", [["a/"], ["a/", "z/", "z/"]])
def test_an_append_whose_reply_is_lost_returns_its_keys(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor, prefixes: list[str]
) -> None:
    def write() -> list[bytes]:
        proxy.reply_bytes = 0
        if len(prefixes) == 1:
            return [proxied.append(prefixes[0], "")]
        return [it.key for it in proxied.transact(lambda tx: [tx.append(prefix, "") for prefix in prefixes])]

    writing = pool.submit(write)
    eventually(lambda: db.count("a/"))
    proxy.down = True
    assert writing.result() == [pair.key for pair in db.scan()]


@pytest.fixture
def rooms(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster of its own: the collection's directory would show in other tests' scans."""
    with dev_cluster(tmp_path) as cluster:
        cluster.run("collection", "create", "rooms")
        yield cluster


def test_entities_append_with_asyncio(rooms: DevCluster) -> None:
    async def restart(tx: AsyncTransaction) -> PendingKey:
        room = tx.entity("rooms", "hall")
        room.append("m/", "dropped")
        room.destroy()
        return room.append("m/", "last")

    async def post() -> tuple[list[bytes], bytes]:
        async with AsyncClient(rooms.endpoints, timeout=TIMEOUT_S) as client:
            room = client.entity("rooms", "hall")
            keys = await asyncio.gather(*(room.append("m/", "") for _ in range(10)))
            return keys, (await client.transact(restart)).key

    keys, last = asyncio.run(post())
    assert len(set(keys)) == 10
    with Client(rooms.endpoints, timeout=TIMEOUT_S) as db:
        room = db.entity("rooms", "hall")
        assert max(keys) < last < (later := room.append("m/", "later"))
        assert [(pair.key, pair.value) for pair in room.scan()] == [(last, b"last"), (later, b"later")]
