"""Exclusion, renewal and fencing."""

import asyncio
import subprocess
import time
from contextlib import suppress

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


def test_a_replaced_holder_cannot_commit(db: Client) -> None:
    def write(tx: Transaction) -> None:
        tx.require(lock)
        tx.put("z", "")
        db.delete("a")
        db.put("a", "successor", lease=db.grant(TIMEOUT_S, prefix="a"))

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
