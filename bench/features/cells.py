"""The features of the servers' APIs.

Each function prepares its data under a prefix, and returns the work to be measured, which has `count` units.
Where etcd lacks a feature, it does the nearest thing with plain keys.
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto

from apis import CONCURRENCY, Api, Request, StoreApi, shuffled
from servers import SPLIT

Work = Callable[[], object]


def put(api: Api, prefix: bytes, count: int) -> Work:
    return lambda: api.send(map(api.put, shuffled(api.rng, prefix, count)))


def put_alone(api: Api, prefix: bytes, count: int) -> Work:
    return lambda: api.send(map(api.put, shuffled(api.rng, prefix, count)), 1)


def put_with_id(api: Api, prefix: bytes, count: int) -> Work:
    if not isinstance(api, StoreApi):
        return put(api, prefix, count)
    keys = shuffled(api.rng, prefix, count)
    return lambda: api.send(
        ("Put", {**api.put(key)[1], "5 requestId": api.rng.randbytes(18).hex()}) for key in keys
    )


def put_with_ttl(api: Api, prefix: bytes, count: int) -> Work:
    ttl = (
        {"6 ttlMs": 600_000}
        if isinstance(api, StoreApi)
        else {"3 lease": api.ask(("grant", {"1 TTL": 600})).number("2 ID")}
    )
    puts = map(api.put, shuffled(api.rng, prefix, count))
    return lambda: api.send((method, message | ttl) for method, message in puts)


def get(api: Api, prefix: bytes, count: int, concurrency: int = CONCURRENCY) -> Work:
    api.fill(shuffled(api.rng, prefix, count))
    return lambda: api.send(map(api.get, shuffled(api.rng, prefix, count)), concurrency)


def get_alone(api: Api, prefix: bytes, count: int) -> Work:
    return get(api, prefix, count, 1)


def batch(api: Api, prefix: bytes, count: int) -> Work:
    return lambda: api.fill(shuffled(api.rng, prefix, count))


def txn(api: Api, prefix: bytes, count: int, other: bytes = b"a") -> Work:
    pairs = [(key, other + key) for key in shuffled(api.rng, prefix, count)]
    return lambda: api.send(api.txn(pair, pair) for pair in pairs)


def txn_two_shards(api: Api, prefix: bytes, count: int) -> Work:
    return txn(api, prefix, count, SPLIT.encode())


def scan(api: Api, prefix: bytes, count: int) -> Work:
    api.fill(shuffled(api.rng, prefix, count))
    return lambda: api.run([api.scan(prefix, count)])


def catch_up(api: Api, prefix: bytes, count: int) -> Work:
    after = api.revision(api.ask(api.put(prefix)))
    api.fill(shuffled(api.rng, prefix, count))
    return lambda: api.drain(api.open([api.watch(prefix, after)]), count)


def resume(api: Api, prefix: bytes, count: int) -> Work:
    """Each watcher has one key, and has missed 50 changes of other keys for each watcher that there is."""
    after, keys = api.revision(api.ask(api.put(prefix))), shuffled(api.rng, prefix + b"own/", count)
    api.fill(shuffled(api.rng, prefix + b"other/", 50 * count))
    api.fill(keys)
    # Godwit writes a large backlog to its file within two seconds, which must not fall into the measurement.
    time.sleep(2.5)
    return lambda: api.drain(api.open(api.watch(key, after) for key in keys), count)


def fan_out(api: Api, prefix: bytes, count: int) -> Work:
    """One writer waits until all watchers have its change."""
    changes = 20
    calls = api.open(api.watch(prefix) for _ in range(count // changes))

    def work() -> None:
        for key in shuffled(api.rng, prefix, changes):
            api.ask(api.put(key))
            api.drain(calls, len(calls))

    return work


def lease(api: Api, prefix: bytes, count: int) -> Work:
    return lambda: api.run(map(api.lease, shuffled(api.rng, prefix, count)))


def lock(api: Api, prefix: bytes, count: int) -> Work:
    return lambda: api.run(map(api.lock, shuffled(api.rng, prefix, count)))


def lock_queue(api: Api, prefix: bytes, count: int) -> Work:
    return lambda: api.run((api.lock(prefix) for _ in range(count)), count)


def collection_of(prefix: bytes) -> str:
    return "c" + prefix.decode().strip("/")


def entity_puts(api: Api, prefix: bytes, count: int, key: bytes) -> Iterator[Request]:
    for id_ in shuffled(api.rng, b"", count):
        yield (
            "EntityPut",
            {"1 entity": f"{collection_of(prefix)}/{id_.decode()}", "2 key": key, "3 value": api.value},
        )


def entity_create(api: Api, prefix: bytes, count: int) -> Work:
    if not isinstance(api, StoreApi):
        return txn(api, prefix, count)
    return lambda: api.send(entity_puts(api, prefix, count, b"name"))


def entity_put(api: Api, prefix: bytes, count: int) -> Work:
    if not isinstance(api, StoreApi):
        return put(api, prefix, count)
    entity_create(api, prefix, count)()
    return lambda: api.send(entity_puts(api, prefix, count, b"cart"))


def entity_get(api: Api, prefix: bytes, count: int) -> Work:
    if not isinstance(api, StoreApi):
        return get(api, prefix, count)
    entity_create(api, prefix, count)()
    names = [message["1 entity"] for _, message in entity_puts(api, prefix, count, b"")]
    return lambda: api.send(("EntityGet", {"1 entity": name, "2 key": b"name"}) for name in names)


def entity_txn(api: Api, prefix: bytes, count: int) -> Work:
    """Compares and writes a key in each of two entities."""
    if not isinstance(api, StoreApi):
        return txn(api, prefix, count)
    entity_create(api, prefix, count)()
    names = [message["1 entity"] for _, message in entity_puts(api, prefix, count, b"")]

    def request(first: str, second: str) -> Request:
        keys = [(first, b"debit"), (second, b"credit")]
        compares = [{"1 entity": name, "2 compare": {"1 key": key, "7 exists": False}} for name, key in keys]
        writes = [{"1 entity": name, "2 operation": {"2 put": api.put(key)[1]}} for name, key in keys]
        return "EntityTxn", {"1 compare": compares, "2 success": writes}

    return lambda: api.send(request(name, names[at - count // 2]) for at, name in enumerate(names))


def collection_scan(api: Api, prefix: bytes, count: int) -> Work:
    if not isinstance(api, StoreApi):
        return scan(api, prefix, count)
    entity_create(api, prefix, count)()
    return lambda: api.run([api.pages("CollectionScan", {"1 collection": collection_of(prefix)}, count)])


def collection_catch_up(api: Api, prefix: bytes, count: int) -> Work:
    if not isinstance(api, StoreApi):
        after = api.revision(api.ask(api.put(prefix)))
        put(api, prefix, count)()
        return lambda: api.drain(api.open([api.watch(prefix, after)]), count)
    create, name = entity_create(api, prefix, count), {"1 collection": collection_of(prefix)}
    snapshot = api.ask(("CollectionScan", {**name, "4 returnSnapshot": True})).octets("3 snapshot")
    create()
    return lambda: api.drain(api.open([("CollectionWatch", {**name, "3 snapshot": snapshot})]), count)


class Scope(Enum):
    PLAIN = auto()
    """Plain keys, in Godwit's API."""
    KEYSPACES = auto()
    """The same, and a keyspace too."""
    ENTITIES = auto()
    """It needs the collection that `collection_of` names."""


@dataclass(frozen=True)
class Cell:
    name: str
    prepare: Callable[[Api, bytes, int], Work]
    units_per_size: float
    scope: Scope


CELLS = (
    Cell("Put", put, 1, Scope.KEYSPACES),
    Cell("Put, singly", put_alone, 0.2, Scope.PLAIN),
    Cell("Put with request id", put_with_id, 1, Scope.PLAIN),
    Cell("Put with TTL", put_with_ttl, 1, Scope.PLAIN),
    Cell("Get", get, 1, Scope.KEYSPACES),
    Cell("Get, singly", get_alone, 0.4, Scope.PLAIN),
    Cell("Batched key", batch, 10, Scope.KEYSPACES),
    Cell("Transaction", txn, 0.5, Scope.KEYSPACES),
    Cell("Transaction, two shards", txn_two_shards, 0.5, Scope.PLAIN),
    Cell("Scanned key", scan, 10, Scope.KEYSPACES),
    Cell("Event, catch-up", catch_up, 10, Scope.KEYSPACES),
    Cell("Event, fan-out", fan_out, 2, Scope.KEYSPACES),
    Cell("Resumed watcher", resume, 0.2, Scope.KEYSPACES),
    Cell("Lease", lease, 0.2, Scope.KEYSPACES),
    Cell("Lock", lock, 0.2, Scope.KEYSPACES),
    Cell("Lock, queued", lock_queue, 0.1, Scope.KEYSPACES),
    Cell("Entity creation", entity_create, 0.5, Scope.ENTITIES),
    Cell("Entity put", entity_put, 0.5, Scope.ENTITIES),
    Cell("Entity get", entity_get, 0.5, Scope.ENTITIES),
    Cell("Entity transaction", entity_txn, 0.5, Scope.ENTITIES),
    Cell("Collection's scanned key", collection_scan, 1, Scope.ENTITIES),
    Cell("Collection's event", collection_catch_up, 1, Scope.ENTITIES),
)
