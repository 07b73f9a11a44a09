"""Both clients at work on three hosts, through splits, a merge and the death of the host that they use."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import accounts
from godwit import AsyncClient, AsyncTransaction, Client, UnavailableError
from godwit.testing import dev_cluster
from support import TIMEOUT_S, eventually, kill, merge, split


def test_nothing_is_lost_or_repeated(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    stop = threading.Event()
    transfers: list[str] = []
    counts: list[int] = []
    tokens: list[int] = []

    def transfer(source: str, target: str) -> None:
        while not stop.wait(0.05):
            accounts.transfer(db, source, target, 1)
            transfers.append(source)
            with suppress(UnavailableError):
                assert sum(map(accounts.balance_of, cache.copy().values())) == 200_000

    async def increment(tx: AsyncTransaction) -> int:
        count = int(await tx.get("count") or 0) + 1
        tx.put("count", str(count))
        return count

    async def count() -> None:
        async with AsyncClient(cluster.endpoints, timeout=TIMEOUT_S) as client:
            while not stop.is_set():
                counts.extend(await asyncio.gather(client.transact(increment), client.transact(increment)))
                async with client.lock("lock", ttl=TIMEOUT_S) as lock:
                    tokens.append(lock.token)
                    await asyncio.sleep(0.05)
                    assert tokens[-1] == lock.token

    def wait_for_progress() -> None:
        goals = len(transfers) + 3, len(tokens) + 3
        eventually(
            lambda: (len(transfers) > goals[0] and len(tokens) > goals[1]) or any(w.done() for w in workers)
        )

    with dev_cluster(tmp_path, "--hosts=3") as cluster, Client(cluster.endpoints, timeout=TIMEOUT_S) as db:
        ann, bob = sorted(accounts.register(db, email, 100_000) for email in ("ann", "bob"))
        with db.watch("count") as changes, db.cache("accounts/") as cache:
            workers = [pool.submit(transfer, ann, bob), pool.submit(transfer, bob, ann)]
            workers += [pool.submit(asyncio.run, count()) for _ in range(2)]
            try:
                wait_for_progress()
                split(cluster, bob)
                split(cluster, "count")
                wait_for_progress()
                merge(cluster, "b", "count")
                kill(cluster, cluster.endpoints[0])
                wait_for_progress()
            finally:
                stop.set()
            for worker in workers:
                worker.result()

            gain = transfers.count(bob) - transfers.count(ann)
            balances = [accounts.balance_of(db.get(account)) for account in (ann, bob)]
            assert balances == [100_000 + gain, 100_000 - gain]
            assert tokens == sorted(set(tokens))
            watched = [int(pair.value) for _ in counts if (pair := next(changes).pair)]
            assert watched == sorted(counts) == list(range(1, len(counts) + 1))
            eventually(lambda: cache.copy() == {pair.key: pair for pair in db.scan("accounts/")})
