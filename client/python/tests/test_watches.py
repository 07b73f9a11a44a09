"""Watches and caches, over connections that fail."""

import asyncio
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import grpc
import pytest

from godwit import (
    AsyncClient,
    Cache,
    Client,
    ClosedError,
    InvalidError,
    OutOfRangeError,
    Transaction,
    UnavailableError,
)
from godwit._position import Position
from godwit._stream import AHEAD_BYTES
from godwit.store.v1 import store_pb2 as pb
from godwit.store.v1.store_pb2_grpc import StoreStub
from godwit.testing import DevCluster
from support import TIMEOUT_S, Proxy, eventually, split


def put_together(db: Client, keys: str, value: bytes) -> None:
    def write(tx: Transaction) -> None:
        for key in keys:
            tx.put(key, value)

    db.transact(write)


def test_timeouts_and_tokens_lose_no_event(db: Client) -> None:
    with db.watch() as changes:
        with pytest.raises(TimeoutError):
            changes.next(timeout=0.05)
        put_together(db, "ab", b"")
        assert next(changes).key == b"a"
        within = changes.resume_token
        assert next(changes).key == b"b"
    assert list(changes) == []
    db.put("c", "")
    with db.watch(resume_token=within) as resumed:
        assert [next(resumed).key for _ in range(2)] == [b"b", b"c"]
    with db.watch(resume_token=changes.resume_token) as resumed:
        assert next(resumed).key == b"c"


def test_a_token_of_release_0_5_resumes(db: Client, godwit_cluster: DevCluster) -> None:
    with grpc.insecure_channel(godwit_cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
        saved = pb.WatchResponse(resume_token=next(StoreStub(channel).Watch(pb.WatchRequest())).resume_token)
    db.put("a", "")
    saved.events.add(pair=pb.KeyValue(key=b"z", mod_revision=db.put("z", "")))
    db.put("z", "later")
    with db.watch(resume_token=b"\0" + saved.SerializeToString()) as resumed:
        pairs = [next(resumed).pair for _ in range(2)]
    assert {(pair.key, pair.value) for pair in pairs if pair} == {(b"a", b""), (b"z", b"later")}


def test_the_token_after_each_event_resumes_there(db: Client) -> None:
    with db.watch(prefix="k") as changes:
        db.transact(lambda tx: [tx.put(f"k{number:02}", "") for number in range(100)])
        tokens = {next(changes).key: changes.resume_token for _ in range(100)}
    assert len(tokens[b"k99"]) < len(tokens[b"k10"])
    db.put("k", "")
    for after, expected in (b"k00", b"k01"), (b"k98", b"k99"), (b"k99", b"k"):
        with db.watch(prefix="k", resume_token=tokens[after]) as resumed:
            assert next(resumed).key == expected


def test_the_events_of_a_response_need_no_event_loop(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    with db.watch() as changes:
        put_together(db, "abc", b"")
        assert next(changes).key == b"a"
        with monkeypatch.context() as patch:
            patch.delattr("godwit._blocking.run")
            assert next(changes).key == b"b"
    assert list(changes) == []
    with db.watch(resume_token=changes.resume_token) as resumed:
        assert resumed.next(TIMEOUT_S).key == b"c"


def test_a_cache_whose_load_is_cut_off_starts_anew(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    def load() -> list[bytes]:
        with proxied.cache("a") as cache:
            return list(cache.copy())

    for number in range(8):
        db.put(f"a{number}", bytes(900_000))
    proxy.reply_bytes = 4_500_000
    loading = pool.submit(load)
    eventually(lambda: proxy.reply_bytes <= 0)
    db.delete("a0")
    proxy.down = True
    assert loading.result() == [b"a%d" % number for number in range(1, 8)]


def test_a_watch_resumes_from_another_clients_token(db: Client, godwit_cluster: DevCluster) -> None:
    with grpc.insecure_channel(godwit_cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
        token = next(StoreStub(channel).Watch(pb.WatchRequest())).resume_token
    db.put("a", "")
    with db.watch(resume_token=token) as resumed:
        assert next(resumed).key == b"a"
    for bad in b"", b"\0\xff", b"text":
        with pytest.raises((ValueError, InvalidError), match="resume_token"), db.watch(resume_token=bad):
            pass


def test_a_watch_leaves_a_host_that_goes_silent_between_fragments(
    db: Client, proxy: Proxy, proxied: Client
) -> None:
    with proxied.watch() as changes:
        proxy.reply_bytes = 3_200_000
        put_together(db, "abcd", bytes(900_000))
        db.put("e", "")
        assert b"".join(changes.next(TIMEOUT_S).key for _ in range(5)) == b"abcde"


def test_a_compacted_watch_fails_and_a_cache_reloads(
    db: Client, godwit_cluster: DevCluster, proxy: Proxy
) -> None:
    db.put("a1", "")
    client = Client(proxy.endpoint, timeout=TIMEOUT_S)
    with client, client.cache("a") as cache, client.watch(prefix="a") as changes:
        proxy.down = True
        db.delete("a1")
        godwit_cluster.run("kv", "compact", "a", str(db.put("a2", "")))
        proxy.down = False
        with pytest.raises(OutOfRangeError):
            next(changes)
        eventually(lambda: list(cache.copy()) == [b"a2"])
        db.delete("a2")
        eventually(lambda: cache.get("a2") is None)
        with pytest.raises(ValueError, match="outside"):
            cache.get("b")
    with pytest.raises(ClosedError):
        cache.get("a2")


def test_a_cache_reports_an_outage_and_recovers(db: Client, proxy: Proxy) -> None:
    def is_failing() -> bool:
        try:
            caches[0].copy()
        except UnavailableError:
            return True
        return False

    def load() -> bool:
        caches.append(stack.enter_context(client.cache("a")))
        return True

    caches: list[Cache] = []
    with Client(proxy.endpoint, timeout=2) as client, ExitStack() as stack:
        eventually(load)
        proxy.down = True
        eventually(is_failing)
        db.put("a", "")
        proxy.down = False
        eventually(lambda: caches[0].get("a"))


def test_events_without_tokens_are_not_repeated_after_a_split(
    db: Client, godwit_cluster: DevCluster, proxy: Proxy, proxied: Client
) -> None:
    prefix = "p" * 2_000  # Makes the token too large to accompany a few events.
    with proxied.watch(prefix=prefix) as changes:
        for key in "az":
            assert db.put(prefix + key, "") == next(changes).revision
        saved, proxy.down = changes.resume_token, True
        split(godwit_cluster, prefix + "m")
        with db.watch(prefix=prefix, resume_token=saved) as resumed:
            for key in "za":
                assert db.put(prefix + key, "") == next(changes).revision == next(resumed).revision


def test_any_replay_returns_each_event_once() -> None:
    for seed in range(200):
        rng, position = random.Random(seed), Position()
        position.record_token(bytes(3))
        sent = bytearray(3)  # The revision of each of three keys, which is also the token.
        highest = [0, 0, 0]
        for step in rng.choices(["event", "token", "save", "resume", "restart"], [8, 1, 1, 1, 1], k=200):
            if step == "event":
                key = rng.randrange(3)
                sent[key] += 1
                assert position.record_event(bytes([key]), sent[key]) == (sent[key] > highest[key]), seed
                highest[key] = max(highest[key], sent[key])
            elif step == "token":
                position.record_token(bytes(sent))
            elif step == "save":
                position.to_bytes()
            else:
                position = position if step == "resume" else Position.from_bytes(position.to_bytes())
                position.rewind()
                sent = bytearray(position.token)
            assert bool(position._expected) == (list(sent) != highest), seed


def test_closing_the_client_wakes_a_reader(db: Client, pool: ThreadPoolExecutor) -> None:
    with db.watch("a") as changes:
        reading = pool.submit(changes.next)
        db.close()
        assert isinstance(reading.exception(), ClosedError)


@pytest.mark.parametrize("kind", ["watch", "observe"])
@pytest.mark.parametrize("poll_s", [0, 0.05])
def test_a_polled_stream_reports_an_outage_and_recovers(
    db: Client, proxy: Proxy, kind: str, poll_s: float
) -> None:
    def poll() -> object:
        with suppress(TimeoutError):
            return stream.next(poll_s)
        return None

    def is_failing() -> bool:
        try:
            poll()
        except UnavailableError:
            return True
        return False

    def begin() -> bool:
        streams.append(stack.enter_context(getattr(client, kind)("a")))
        return True

    streams: list[Any] = []
    with Client(proxy.endpoint, timeout=2) as client, ExitStack() as stack:
        eventually(begin)
        stream, proxy.down = streams[0], True
        eventually(is_failing)
        with db.lock("a", ttl=TIMEOUT_S):
            proxy.down = False
            eventually(poll)


def test_cancelled_reads_do_not_hide_an_outage(proxy: Proxy) -> None:
    async def main() -> None:
        async with AsyncClient(proxy.endpoint, timeout=3) as client, client.watch("a") as changes:
            proxy.down, deadline = True, time.monotonic() + TIMEOUT_S
            while time.monotonic() < deadline:
                with suppress(TimeoutError):
                    await asyncio.wait_for(anext(changes), 0.05)

    def has_begun() -> bool:
        """The short timeout also limits the start of the watch."""
        with pytest.raises(UnavailableError):
            asyncio.run(main())
        return proxy.down

    eventually(has_begun)


def test_a_read_without_a_wait_takes_what_has_arrived(db: Client) -> None:
    with db.watch("a") as changes:
        before, revisions = changes.resume_token, [db.put("a", "") for _ in range(3)]
        call = changes._stream._call
        assert call
        eventually(lambda: sum(len(each.events) for each in list[Any](call._queue)) == 3)
        assert changes.resume_token == before
        assert [changes.next(timeout=0).revision for _ in range(3)] == revisions
        with pytest.raises(TimeoutError):
            changes.next(timeout=0)


def test_an_unread_backlog_stays_in_the_cluster(db: Client) -> None:
    with db.watch("a") as changes, db.watch("a") as witness:
        for _ in range(8):
            assert db.put("a", bytes(AHEAD_BYTES)) == next(witness).revision
        assert changes._stream._call
        assert len(changes._stream._call._queue) <= 2


def test_a_block_ends_its_reconnection(proxy: Proxy) -> None:
    async def main() -> None:
        async with AsyncClient(proxy.endpoint, timeout=TIMEOUT_S) as client:
            async with client.watch("a") as changes:
                proxy.down, reading = True, asyncio.ensure_future(anext(changes, None))
                await asyncio.to_thread(eventually, lambda: changes._resuming)
            assert await asyncio.wait_for(reading, TIMEOUT_S / 4) is None

    asyncio.run(main())
