"""Times Godwit's `Client` or `AsyncClient`, one call after another."""

import asyncio
from functools import partial

from godwit import AsyncClient, AsyncTransaction, Client, Transaction

from apis import StoreApi
from worker import VALUE, Feature, Worker


def time_blocking(worker: Worker) -> None:
    def rewrite(key: bytes, tx: Transaction) -> None:
        tx.put(key, tx.get(key) or b"")

    with Client(worker.address) as db:
        snapshot = db.snapshot(worker.watched)
        worker.fill_watched()
        with worker.timed(Feature.GET, worker.read) as keys:
            for key in keys:
                assert db.get(key)
        with worker.timed(Feature.PUT, worker.written) as keys:
            for key in keys:
                db.put(key, VALUE)
        with worker.timed(Feature.TRANSACTION, worker.written) as keys:
            for key in keys:
                db.transact(partial(rewrite, key))
        with worker.timed(Feature.SCAN, worker.read) as keys:
            assert sum(1 for _ in db.scan(worker.read)) == len(keys)
        watch = db.watch(prefix=worker.watched, snapshot=snapshot)
        with worker.timed(Feature.EVENT, worker.watched) as keys, watch as events:
            for _ in keys:
                next(events)


async def time_async(worker: Worker) -> None:
    async def rewrite(key: bytes, tx: AsyncTransaction) -> None:
        tx.put(key, await tx.get(key) or b"")

    async with AsyncClient(worker.address) as db:
        snapshot = await db.snapshot(worker.watched)
        worker.fill_watched()
        with worker.timed(Feature.GET, worker.read) as keys:
            for key in keys:
                assert await db.get(key)
        with worker.timed(Feature.PUT, worker.written) as keys:
            for key in keys:
                await db.put(key, VALUE)
        with worker.timed(Feature.TRANSACTION, worker.written) as keys:
            for key in keys:
                await db.transact(partial(rewrite, key))
        with worker.timed(Feature.SCAN, worker.read) as keys:
            assert sum([1 async for _ in db.scan(worker.read)]) == len(keys)
        with worker.timed(Feature.EVENT, worker.watched) as keys:
            async with db.watch(prefix=worker.watched, snapshot=snapshot) as events:
                for _ in keys:
                    await anext(events)


if __name__ == "__main__":
    worker = Worker(StoreApi)
    if worker.client == "blocking":
        time_blocking(worker)
    else:
        asyncio.run(time_async(worker))
    worker.report()
