"""The changes of entities, alone and in groups, and read modes."""

import asyncio
import os
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from godwit import (
    AsyncClient,
    Batch,
    Changes,
    Client,
    InvalidError,
    PreconditionError,
    ReadMode,
    Stale,
    UnavailableError,
)
from godwit.testing import DevCluster, dev_cluster
from support import TIMEOUT_S, Proxy, eventually, kill, two_regions

# Above the 100 streams that proxies often allow.
WATCHES = int(os.environ.get("WATCHES", 150))


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    yield from two_regions(tmp_path_factory.mktemp("regions"))


@pytest.fixture
def db(godwit_client: Client) -> Client:
    return godwit_client


def take(batches: Changes, count: int) -> list[tuple[bytes, bytes | None]]:
    taken: list[tuple[bytes, bytes | None]] = []
    while len(taken) < count:
        batch = batches.next(TIMEOUT_S)
        assert not batch.reset
        assert batch.resume_token == batches.resume_token
        taken += [(event.key, event.pair.value if event.pair else None) for event in batch.events]
    return taken


def test_a_listing_is_continued_across_moves_and_connections(
    db: Client, proxied: Client, proxy: Proxy
) -> None:
    ann = db.entity("users", "listed")
    pairs, token = ann.scan_with_token("m/")
    assert pairs == []
    with proxied.entity("users", "listed").changes("m/", resume_token=token) as batches:
        ann.put("m/1", "a")
        assert take(batches, 1) == [(b"m/1", b"a")]
        ann.move_to("eu")
        proxy.down = True
        ann.put("other", "")
        ann.put("m/1", "b")
        ann.move_to("us")
        ann.destroy()
        assert take(batches, 2) == [(b"m/1", b"b"), (b"m/1", None)]
    with ann.changes("m/", resume_token=token) as batches:
        assert take(batches, 3) == [(b"m/1", b"a"), (b"m/1", b"b"), (b"m/1", None)]
    with (
        pytest.raises(InvalidError, match="another entity"),
        db.entity("users", "x").changes(resume_token=token),
    ):
        pass
    for length in 200_000, 5_000_000:
        with pytest.raises(InvalidError, match="prefix"), ann.changes(bytes(length)):
            pass
    with pytest.raises(PreconditionError), db.entity("nothing", "x").changes():
        pass
    with pytest.raises(ValueError, match="resume_token"):
        ann.changes(resume_token=b"")


def test_a_reader_that_lags_holds_up_no_other_and_misses_nothing(db: Client) -> None:
    ann, keys = db.entity("users", "lagging"), [b"m/%d" % number for number in range(8)]
    with ann.changes("m/") as slow, ann.changes("m/") as fast:
        for key in keys:
            ann.put(key, bytes(600_000))
            assert take(fast, 1)[0][0] == key
        assert slow._stream._call
        assert slow._stream._call._queued_bytes < 1_300_000
        assert [key for key, _ in take(slow, len(keys))] == keys
    pairs, token = ann.scan_with_token("m/", read=Stale(0))
    assert [pair.key for pair in pairs] == keys
    ann.delete(keys[0])
    with ann.changes("m/", resume_token=token) as batches:
        assert take(batches, 1) == [(keys[0], None)]


def test_one_thread_reads_a_group(db: Client) -> None:
    teams, threads = [db.entity("users", f"team{number}") for number in range(3)], threading.active_count()
    for team in teams:
        team.create()
    with db.change_group() as group:
        for number in range(WATCHES):
            group.add(number, teams[number % 3], "m/")
        assert threading.active_count() < threads + 10
        teams[0].move_to("eu")
        for team in teams:
            team.put("m/1", team.name)
        group.remove(0)
        waiting = set(range(1, WATCHES))
        while waiting:
            number, batch = group.next(TIMEOUT_S)
            assert (number > 0, batch.error, batch.reset) == (True, None, False)
            for event in batch.events:
                assert event.pair
                assert event.pair.value.decode() == teams[number % 3].name
                waiting.remove(number)
    eventually(lambda: threading.active_count() <= threads + 1)


def test_tasks_need_no_threads(godwit_cluster: DevCluster) -> None:
    async def main() -> None:
        async with AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S) as db, AsyncExitStack() as stack:
            ann, threads = db.entity("users", "awaited"), threading.active_count()
            await ann.create()
            opening = [stack.enter_async_context(ann.changes("m/")) for _ in range(WATCHES)]
            watches = await asyncio.gather(*opening)
            assert threading.active_count() < threads + 10
            await ann.put("m/1", "")
            for batches in watches:
                batch: Batch = await anext(batches)
                while not batch.events:
                    batch = await anext(batches)
                assert [event.key for event in batch.events] == [b"m/1"]

    asyncio.run(main())


def test_stale_reads_need_only_the_near_replica(tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--hosts=3") as cluster:
        cluster.run("collection", "create", "users")
        near, *others = cluster.endpoints
        with Client(near, timeout=TIMEOUT_S) as db:
            ann = db.entity("users", "ann")
            db.put("a", "1")
            ann.put("a", "1")

            def read_all(read: ReadMode) -> list[object]:
                scopes = db, ann
                gets = [pair and pair.value for pair in (scope.get("a", read=read) for scope in scopes)]
                scans = [pair.value for scope in scopes for pair in scope.scan("a", read=read)]
                return [*gets, *scans, *(scope.count("a", read=read) for scope in scopes)]

            modes: list[ReadMode] = ["index", "lease", "follower", Stale(0), Stale(3_600)]
            for mode in modes:
                assert read_all(mode) == [b"1"] * 4 + [1, 1]
            with pytest.raises(ValueError, match="follower"):
                db.get("a", read="near")  # type: ignore[arg-type]
            for endpoint in others:
                kill(cluster, endpoint)
            assert read_all(Stale(3_600)) == [b"1"] * 4 + [1, 1]
        with Client(near, timeout=1) as hasty, pytest.raises(UnavailableError):
            hasty.get("a", read="follower")
