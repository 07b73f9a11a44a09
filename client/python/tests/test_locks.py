"""Exclusion, renewal and fencing."""

import asyncio
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress

import grpc
import pytest

from godwit import (
    AsyncClient,
    Client,
    InvalidError,
    Leader,
    LeaseExpiredError,
    LockLostError,
    Transaction,
    UnavailableError,
    UsageError,
)
from godwit.testing import DevCluster
from support import TIMEOUT_S, Proxy, eventually, merge, split


def test_a_lock_excludes_clients_and_the_command(db: Client, godwit_cluster: DevCluster) -> None:
    with db.lock("a", ttl=TIMEOUT_S, wait=0) as lock:
        with pytest.raises(TimeoutError), db.lock("a", wait=0.1):
            pass
        with pytest.raises(subprocess.CalledProcessError, match="status 2"):
            godwit_cluster.run("lock", "--timeout=0", "a", "--", "true")
    assert not lock.held
    db.put("a", "")
    with pytest.raises(InvalidError, match="without a lease"), db.lock("a"):
        pass


def test_an_election_is_observed_through_a_failover(db: Client, proxy: Proxy, proxied: Client) -> None:
    with proxied.observe("a") as leaders:
        assert next(leaders) is None
        with db.lock("a", value="one", ttl=TIMEOUT_S) as lock:
            assert next(leaders) == db.leader("a") == Leader(lock.token, b"one")
            proxy.down = True
            with pytest.raises(TimeoutError):
                leaders.next(0.5)
            db.proclaim(lock, "two")
            assert next(leaders) == Leader(lock.token, b"two")
        assert next(leaders) is None
    with pytest.raises(LockLostError) as lost:
        db.proclaim(lock, "three")
    assert lost.value.code == grpc.StatusCode.NOT_FOUND


def test_waiters_outlast_the_timeout_and_leave_when_cancelled(db: Client, godwit_cluster: DevCluster) -> None:
    async def take(client: AsyncClient) -> int:
        async with client.lock("a", ttl=TIMEOUT_S) as lock:
            return lock.token

    async def contend() -> None:
        async with AsyncClient(godwit_cluster.endpoints, timeout=6) as client:
            waiters = []
            async with client.lock("a", ttl=TIMEOUT_S):
                for queued in range(3):
                    waiters.append(asyncio.create_task(take(client)))
                    while await client.count("a\0") == queued:
                        await asyncio.sleep(0.05)
                await asyncio.sleep(7)
                waiters[0].cancel()
                await asyncio.wait(waiters[:1])
                assert await client.count("a\0") == 2
            assert await waiters[1] < await waiters[2]

    asyncio.run(contend())


def test_a_distant_waiter_outlasts_the_timeout(db: Client, proxy: Proxy) -> None:
    def take(client: Client) -> int:
        with client.lock("a", ttl=TIMEOUT_S) as lock:
            return lock.token

    with Client([proxy.endpoint], timeout=6) as distant, ThreadPoolExecutor() as pool:
        with db.lock("a", ttl=TIMEOUT_S) as held:
            waiter = pool.submit(take, distant)
            eventually(lambda: db.count("a\0"))
            proxy.reply_delay = 0.6  # The host's STILL_QUEUED now arrives after each attempt's deadline.
            time.sleep(7)
            proxy.reply_delay = 0
        assert waiter.result() > held.token


def test_an_interrupt_releases_the_lock(db: Client) -> None:
    with pytest.raises(KeyboardInterrupt), db.lock("a", ttl=TIMEOUT_S):
        raise KeyboardInterrupt
    assert db.get("a") is None


def test_tokens_rise_across_splits_and_merges(db: Client, godwit_cluster: DevCluster) -> None:
    def take() -> int:
        with db.lock("z", ttl=TIMEOUT_S) as lock:
            return lock.token

    with db.lock("z", ttl=TIMEOUT_S) as first:
        split(godwit_cluster, "y")
        db.transact(lambda tx: tx.require(first))
    # The shard that absorbs the key falls behind in revisions.
    tokens = [first.token, take(), take(), take()]
    merge(godwit_cluster, "x", "z")
    tokens.append(take())
    assert tokens == sorted(set(tokens))


def test_a_replaced_holder_cannot_commit(db: Client, other: Client) -> None:
    def write(tx: Transaction) -> None:
        tx.require(lock)
        tx.put("z", "")
        other.delete("a")
        other.put("a", "successor", lease=other.grant(TIMEOUT_S, prefix="a"))

    with pytest.raises(LockLostError), db.lock("a", ttl=TIMEOUT_S) as lock:
        db.transact(write)
    assert [pair.value for pair in db.scan()] == [b"successor"]


@pytest.mark.parametrize("fault", ["partition", "removal"])
def test_a_lock_is_renewed_until_it_is_lost(db: Client, proxy: Proxy, fault: str) -> None:
    # A slow machine may need a longer TTL.
    for ttl in (1, 4, 16, 64):
        renewed = noticed = False
        client = Client(proxy.endpoint, timeout=TIMEOUT_S)
        with client, suppress(LockLostError, LeaseExpiredError, UnavailableError):
            with client.lock("a", ttl=ttl) as lock:
                time.sleep(1.5 * ttl)
                if not (renewed := lock.held):
                    continue
                if fault == "partition":
                    proxy.down = True
                    with db.lock("a", ttl=TIMEOUT_S):
                        assert not lock.held
                    proxy.down = False
                else:
                    db.delete("a")
                    eventually(lambda: not lock.held)
                    # A renewal from before the removal may still be confirmed.
                    time.sleep(ttl)
                noticed = True
            pytest.fail("the end of the block did not report the loss")
        if renewed:
            break
    assert noticed


def test_the_release_reports_a_loss(db: Client, other: Client, godwit_cluster: DevCluster) -> None:
    async def main() -> None:
        async with AsyncClient(godwit_cluster.endpoints) as client, client.lock("a", ttl=3_600):
            other.delete("a")

    with pytest.raises(LockLostError), db.lock("a", ttl=3_600):
        other.delete("a")
    with pytest.raises(LockLostError):
        asyncio.run(main())


def test_a_repeated_release_is_no_loss(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    def hold() -> None:
        with proxied.lock("a", ttl=3_600):
            proxy.reply_bytes = 0

    holding = pool.submit(hold)
    eventually(lambda: proxy.reply_bytes <= 0 and db.get("a") is None)
    proxy.down = True
    holding.result()


@pytest.mark.parametrize(
    "answer", ["proclaim", "require", "leader", "get", "delete", "observe", "watch", "lock"]
)
def test_any_answer_that_shows_a_loss_counts(db: Client, other: Client, answer: str) -> None:
    def lose() -> None:
        with db.lock("a", ttl=3_600) as lock, db.observe("a") as leaders, db.watch("a") as changes:
            calls: dict[str, Callable[[], object]] = {
                "proclaim": lambda: db.proclaim(lock, ""),
                "require": lambda: db.transact(lambda tx: tx.require(lock)),
                "leader": lambda: db.leader("a"),
                "get": lambda: db.get("a"),
                "delete": lambda: db.delete("a"),
                "observe": leaders.next,
                "watch": changes.next,
                "lock": lambda: successor.enter_context(db.lock("a", ttl=3_600)),
            }
            assert next(leaders)
            other.delete("a")
            assert lock.held
            with suppress(LockLostError):
                calls[answer]()
            assert not lock.held

    with ExitStack() as successor, pytest.raises(LockLostError):
        lose()


@pytest.mark.parametrize("answer", ["require", "leader", "get", "put", "observe", "watch"])
def test_an_answer_that_shows_ordinary_data_is_a_loss(db: Client, other: Client, answer: str) -> None:
    def lose() -> None:
        with db.lock("a", ttl=3_600) as lock, db.observe("a") as leaders, db.watch("a") as changes:
            calls: dict[str, Callable[[], object]] = {
                "require": lambda: db.transact(lambda tx: tx.require(lock)),
                "leader": lambda: db.leader("a"),
                "get": lambda: db.get("a"),
                "put": lambda: db.put("a", ""),
                "observe": leaders.next,
                "watch": changes.next,
            }
            assert next(leaders)
            other.put("a", "data")
            assert lock.held
            with suppress(LockLostError, InvalidError):
                calls[answer]()
            assert not lock.held

    with pytest.raises(LockLostError):
        lose()


def test_a_retried_release_still_reports_a_loss(db: Client, proxy: Proxy, proxied: Client) -> None:
    def lose() -> None:
        with proxied.lock("a", ttl=3_600):
            db.delete("a")
            proxy.reply_bytes = 0
            threading.Timer(0.5, setattr, (proxy, "down", True)).start()

    with pytest.raises(LockLostError):
        lose()


def test_an_answer_from_before_the_acquisition_is_no_loss(db: Client) -> None:
    with db.observe("a") as leaders, db.watch("a") as changes:
        with db.lock("a", ttl=3_600):
            pass
        snapshot = db.snapshot()
        with db.lock("a", ttl=3_600) as lock:
            db.proclaim(lock, "new")
            eventually(lambda: next(leaders) == Leader(lock.token, b"new"))
            eventually(lambda: (pair := next(changes).pair) and pair.value == b"new")
            assert (db.get("a", snapshot=snapshot), bool(db.get("a")), bool(db.leader("a"))) == (
                None,
                True,
                True,
            )
            assert lock.held


def test_a_holder_does_not_wait_for_itself(
    db: Client, godwit_cluster: DevCluster, pool: ThreadPoolExecutor
) -> None:
    def take() -> None:
        with db.lock("a", ttl=TIMEOUT_S):
            pass

    def nest() -> Future[None]:
        with db.lock("a", ttl=TIMEOUT_S):
            with pytest.raises(UsageError, match="reentrant"):
                take()
            waiter = pool.submit(take)
            eventually(lambda: db.count("a\0") or waiter.done())
        return waiter

    async def main() -> None:
        client = AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S)
        async with asyncio.timeout(TIMEOUT_S), client, client.lock("a", ttl=TIMEOUT_S):
            with pytest.raises(UsageError, match="reentrant"):
                await client.lock("a").__aenter__()

    pool.submit(nest).result(TIMEOUT_S).result()
    asyncio.run(main())
