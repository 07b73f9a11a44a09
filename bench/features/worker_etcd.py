"""Times etcd's generated stub or aetcd, one call after another."""

import asyncio
from typing import Any

import aetcd
import grpc
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

from apis import PAGE_KEYS, EtcdApi
from wires import split_address
from worker import VALUE, Feature, Worker

OPTIONS = {"grpc.enable_http_proxy": 0, "grpc.max_receive_message_length": -1}


def copied(pair: Any) -> tuple[Any, ...]:
    """What a client takes out of one of etcd's pairs."""
    return pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease


def time_stub(worker: Worker) -> None:
    with grpc.insecure_channel(worker.address, list(OPTIONS.items())) as channel:
        kv = stubs.KVStub(channel)
        after = kv.Range(pb.RangeRequest(key=b"warm")).header.revision
        worker.fill_watched()
        with worker.timed(Feature.EVENT, worker.watched) as keys:
            create = {
                "key": worker.watched,
                "range_end": worker.watched + b"\xff",
                "start_revision": after + 1,
            }
            responses = stubs.WatchStub(channel).Watch(iter([pb.WatchRequest(create_request=create)]))
            events = (copied(event.kv) for response in responses for event in response.events)
            for _ in keys:
                next(events)
            responses.cancel()
        with worker.timed(Feature.GET, worker.read) as keys:
            for key in keys:
                copied(kv.Range(pb.RangeRequest(key=key), timeout=5).kvs[0])
        with worker.timed(Feature.PUT, worker.written) as keys:
            for key in keys:
                kv.Put(pb.PutRequest(key=key, value=VALUE), timeout=5)
        with worker.timed(Feature.TRANSACTION, worker.written) as keys:
            for key in keys:
                pair = kv.Range(pb.RangeRequest(key=key), timeout=5).kvs[0]
                compare = {"key": key, "target": "MOD", "mod_revision": pair.mod_revision}
                put = {"request_put": {"key": key, "value": pair.value}}
                kv.Txn(pb.TxnRequest(compare=[compare], success=[put]), timeout=5)
        with worker.timed(Feature.SCAN, worker.read) as keys:
            for start in keys[::PAGE_KEYS]:
                page = pb.RangeRequest(key=start, range_end=worker.read + b"\xff", limit=PAGE_KEYS)
                for pair in kv.Range(page).kvs:
                    copied(pair)


async def time_aetcd(worker: Worker) -> None:
    async with aetcd.Client(*split_address(worker.address), timeout=60, options=OPTIONS) as db:
        after = (await db.put(b"warm", b"")).header.revision
        worker.fill_watched()
        with worker.timed(Feature.EVENT, worker.watched) as keys:
            watch = await db.watch_prefix(worker.watched, start_revision=after + 1)
            events = aiter(watch)
            for _ in keys:
                await anext(events)
            await watch.cancel()
        with worker.timed(Feature.GET, worker.read) as keys:
            for key in keys:
                assert await db.get(key)
        with worker.timed(Feature.PUT, worker.written) as keys:
            for key in keys:
                await db.put(key, VALUE)
        with worker.timed(Feature.TRANSACTION, worker.written) as keys:
            for key in keys:
                pair = await db.get(key)
                is_unchanged = db.transactions.mod(key) == pair.mod_revision
                await db.transaction([is_unchanged], [db.transactions.put(key, pair.value)], [])
        with worker.timed(Feature.SCAN, worker.read) as keys:
            assert sum(1 for _ in await db.get_prefix(worker.read)) == len(keys)


if __name__ == "__main__":
    worker = Worker(EtcdApi)
    if worker.client == "stub":
        time_stub(worker)
    else:
        asyncio.run(time_aetcd(worker))
    worker.report()
