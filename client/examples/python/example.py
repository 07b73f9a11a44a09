"""Godwit from Python, with grpcio's default settings. Run ./generate first."""

import os
import time
import uuid
from collections.abc import Iterator, Sequence

import grpc

from godwit.store.v1 import store_pb2 as pb
from godwit.store.v1.store_pb2_grpc import StoreStub

TIMEOUT_S = 10
ATTEMPTS = 6
RETRYABLE = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNKNOWN}


def put_once(hosts: Sequence[StoreStub], key: bytes, value: bytes) -> pb.PutResponse:
    """Tries the hosts in turn. All attempts share a request id, so at most one is applied."""
    request = pb.PutRequest(key=key, value=value, request_id=str(uuid.uuid4()))
    attempt = 0
    while True:
        try:
            return hosts[attempt % len(hosts)].Put(request, timeout=TIMEOUT_S)
        except grpc.RpcError as error:
            attempt += 1
            if error.code() not in RETRYABLE or attempt == ATTEMPTS:
                raise
            time.sleep(0.1 * 2**attempt)


def scan(store: StoreStub, prefix: bytes) -> Iterator[pb.KeyValue]:
    """Yields every pair under a prefix, page by page."""
    request = pb.ScanRequest(prefix=prefix)
    while True:
        page = store.Scan(request, timeout=TIMEOUT_S)
        yield from page.pairs
        if not page.next:
            return
        request.start = page.next


def replace(store: StoreStub, seen: pb.KeyValue, value: bytes) -> bool:
    """Sets a key unless it has changed since it was read."""
    request = pb.TxnRequest(
        compare=[pb.Compare(key=seen.key, mod_revision=seen.mod_revision)],
        success=[pb.Operation(put=pb.PutRequest(key=seen.key, value=value))],
    )
    return store.Txn(request, timeout=TIMEOUT_S).succeeded


def watch_a_worker(store: StoreStub) -> None:
    """Registers a key under a lease, and watches it appear and go."""
    watch = store.Watch(pb.WatchRequest(prefix=b"workers/"))
    next(watch)  # No change after this first response is missed.

    lease = store.LeaseGrant(pb.LeaseGrantRequest(ttl_ms=30_000, prefix=b"workers/"), timeout=TIMEOUT_S)
    store.Put(pb.PutRequest(key=b"workers/1", value=b"ready", lease=lease.id), timeout=TIMEOUT_S)
    store.LeaseKeepAlive(lease, timeout=TIMEOUT_S)
    store.LeaseRevoke(lease, timeout=TIMEOUT_S)

    for event in (event for response in watch for event in response.events):
        print(pb.Event.Type.Name(event.type), event.pair.key.decode())
        if event.type == pb.Event.DELETE:
            break
    watch.cancel()


def main() -> None:
    addresses = os.environ.get("GODWIT_CONNECT", "127.0.0.1:7420").split(",")
    hosts = [StoreStub(grpc.insecure_channel(address)) for address in addresses]
    store = hosts[-1]

    put_once(hosts, b"stock/apples", b"3")
    put_once(hosts, b"stock/pears", b"5")
    apples = store.Get(pb.GetRequest(key=b"stock/apples"), timeout=TIMEOUT_S).pair
    print("replaced:", replace(store, apples, b"2"), "again:", replace(store, apples, b"1"))
    for pair in scan(store, b"stock/"):
        print(pair.key.decode(), "=", pair.value.decode())
        store.Delete(pb.DeleteRequest(key=pair.key), timeout=TIMEOUT_S)
    watch_a_worker(store)


if __name__ == "__main__":
    main()
