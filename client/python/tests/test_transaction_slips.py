"""A transaction that is used too late, and a client that is used where its transaction should be."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from godwit import AsyncClient, AsyncTransaction, Client, Lock, Transaction, UsageError
from godwit.store.v1 import store_pb2 as pb
from godwit.testing import DevCluster, dev_cluster
from stale import StaleHost
from support import TIMEOUT_S


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with dev_cluster(tmp_path_factory.mktemp("slips")) as cluster:
        cluster.run("collection", "create", "users")
        yield cluster


@pytest.mark.parametrize("ending", ["commit", "raise", "conflict"])
def test_no_method_works_after_the_function(db: Client, other: Client, ending: str) -> None:
    def leak(tx: Transaction) -> None:
        scopes.extend([tx, tx.entity("users", "ann")])
        tx.put("b", tx.get("a") or "")
        if ending == "raise":
            raise KeyError
        if ending == "conflict" and len(scopes) == 2:
            other.put("a", "")

    scopes: list[Any] = []
    with suppress(KeyError):
        db.transact(leak)
    arguments: dict[str, tuple[object, ...]] = {
        "put": ("a", ""),
        "get_many": ([],),
        "entity": ("users", "bob"),
        "require": (Lock(b"a", 1),),
        "destroy": (),
    }
    for scope in scopes:
        for name in dir(scope):
            if not name.startswith("_"):
                with pytest.raises(UsageError, match="after its function"):
                    getattr(scope, name)(*arguments.get(name, ("a",)))


def test_a_forgotten_task_fails(db: Client, godwit_cluster: DevCluster) -> None:
    async def credit(tx: AsyncTransaction) -> None:
        tx.add("z")

    async def pay(tx: AsyncTransaction) -> list[asyncio.Task[None]]:
        tx.add("a", -1)
        return [asyncio.create_task(credit(tx))]

    async def main() -> None:
        async with AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S) as client:
            (task,) = await client.transact(pay)
            with pytest.raises(UsageError, match="await each task"):
                await task

    asyncio.run(main())


def test_a_read_that_outlasts_the_function_returns_nothing(
    db: Client, godwit_cluster: DevCluster, pool: ThreadPoolExecutor
) -> None:
    def hold(*_: object) -> None:
        begun.set()
        ended.wait(TIMEOUT_S)

    begun, ended, host = threading.Event(), threading.Event(), StaleHost(godwit_cluster.endpoints[0])
    host.before = hold
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        reading, _ = client.transact(lambda tx: (pool.submit(tx.get, "a"), begun.wait(TIMEOUT_S)))
        ended.set()
        assert isinstance(reading.exception(), UsageError)
    host.stop()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_fence_that_is_not_awaited_commits_nothing(db: Client, godwit_cluster: DevCluster) -> None:
    async def write(tx: AsyncTransaction) -> None:
        tx.require(Lock(b"a", 1))  # type: ignore[unused-coroutine]
        tx.put("z", "")

    async def main() -> None:
        async with AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S) as client:
            await client.transact(write)

    with pytest.raises(UsageError, match=r"await `tx\.require`"):
        asyncio.run(main())
    assert db.get("z") is None


def test_each_write_through_the_client_is_refused_by_name(db: Client) -> None:
    def slip(tx: Transaction) -> None:
        for name, call in calls:
            with pytest.raises(UsageError, match=f"`{name}`.* within its transaction function"):
                call()
        assert (db.get("a"), db.count("a"), ann.get("a"), ann.locate()) == (None, 0, None, None)

    ann, lease = db.entity("users", "ann"), db.grant(TIMEOUT_S, prefix="a")
    calls: list[tuple[str, Callable[[], object]]] = [
        ("put", lambda: db.put("a", "")),
        ("add", lambda: db.add("a")),
        ("append", lambda: db.append("a", "")),
        ("delete", lambda: db.delete("a")),
        ("txn", lambda: db.txn(pb.TxnRequest(failure=[pb.Operation(put=pb.PutRequest(key=b"a"))]))),
        ("transact", lambda: db.transact(lambda tx: None)),
        ("grant", lambda: db.grant(1, prefix="a")),
        ("renew", lambda: db.renew(lease)),
        ("revoke", lambda: db.revoke(lease)),
        ("lock", lambda: db.lock("a").__enter__()),
        ("lock", lambda: db.with_user("cy").lock("a").__enter__()),
        ("proclaim", lambda: db.proclaim(Lock(b"a", 1), "")),
        ("put", lambda: ann.put("a", "")),
        ("add", lambda: ann.add("a")),
        ("append", lambda: ann.append("a", "")),
        ("delete", lambda: ann.delete("a")),
        ("delete_range", ann.delete_range),
        ("create", ann.create),
        ("destroy", ann.destroy),
        ("move_to", lambda: ann.move_to("eu")),
        ("pin", ann.pin),
        ("unpin", ann.unpin),
    ]
    db.transact(slip)
    assert db.add("a") == 1


def test_other_threads_and_clients_keep_writing(db: Client, other: Client, pool: ThreadPoolExecutor) -> None:
    def inner(tx: Transaction) -> None:
        tx.add("a")
        with pytest.raises(UsageError):
            db.add("a")

    def outer(tx: Transaction) -> None:
        pool.submit(db.add, "a").result()
        pool.submit(db.transact, lambda tx: tx.add("a")).result()
        other.transact(inner)
        with pytest.raises(UsageError):
            db.add("a")

    db.transact(outer)
    assert db.add("a", 0) == 3


def test_only_the_functions_own_tasks_are_refused(db: Client, godwit_cluster: DevCluster) -> None:
    async def add_after(event: asyncio.Event) -> int:
        await event.wait()
        return await client.add("a")

    async def main() -> None:
        async def slip(tx: AsyncTransaction) -> list[asyncio.Task[int]]:
            with pytest.raises(UsageError):
                await client.add("a")
            with pytest.raises(UsageError):
                await asyncio.gather(client.add("a"))
            with pytest.raises(UsageError):
                await client.transact(slip)
            begun.set()
            assert await bystander == 1
            return [asyncio.create_task(add_after(ended))]

        begun, ended = asyncio.Event(), asyncio.Event()
        bystander = asyncio.create_task(add_after(begun))
        async with client:
            (later,) = await client.transact(slip)
            ended.set()
            assert await later == 2

    client = AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S)
    asyncio.run(main())


def test_a_lock_can_be_released_within_a_function(db: Client) -> None:
    with ExitStack() as stack:
        stack.enter_context(db.lock("a", ttl=3_600))
        db.transact(lambda tx: stack.close())
    assert db.get("a") is None
