"""The same operations in Godwit's API and in etcd's, and a scheduler that runs many users at once."""

import random
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Sequence
from typing import ClassVar

from messages import Message, Reply
from wires import Call, Json, Wire

CONCURRENCY = 32
BATCH_KEYS = 100
PAGE_KEYS = 1_000

Request = tuple[str, Message]
# One user: it yields requests, and is sent their replies.
Program = Generator[Request, Reply, None]


def numbered(prefix: bytes, number: int) -> bytes:
    return b"%s%012d" % (prefix, number)


def shuffled(rng: random.Random, prefix: bytes, count: int) -> list[bytes]:
    return [numbered(prefix, number) for number in rng.sample(range(count), count)]


class Api(ABC):
    def __init__(self, wire: Wire, rng: random.Random) -> None:
        self.wire, self.rng = wire, rng
        self.value = rng.randbytes(50).hex().encode()

    @abstractmethod
    def route(self, method: str) -> str: ...

    @abstractmethod
    def put(self, key: bytes) -> Request: ...

    @abstractmethod
    def get(self, key: bytes) -> Request: ...

    @abstractmethod
    def txn(self, compared: Sequence[bytes], written: Sequence[bytes]) -> Request:
        """Writes if the compared keys are absent."""

    @abstractmethod
    def scan(self, prefix: bytes, expected: int) -> Program: ...

    @abstractmethod
    def watch(self, prefix: bytes, after: int = 0) -> Request: ...

    @abstractmethod
    def revision(self, put: Reply) -> int: ...

    @abstractmethod
    def lease(self, key: bytes) -> Program:
        """Grants a lease, attaches a key, and revokes it."""

    @abstractmethod
    def lock(self, name: bytes) -> Program:
        """Takes a lock that would expire with its holder, and releases it."""

    def run(self, programs: Iterable[Program], concurrency: int = CONCURRENCY) -> None:
        waiting, running = iter(programs), dict[Call, Program]()

        def advance(program: Program, reply: Reply | None) -> None:
            try:
                method, message = program.send(reply) if reply else next(program)
            except StopIteration:
                return
            running[self.wire.start(self.route(method), message)] = program

        while True:
            while len(running) < concurrency and (program := next(waiting, None)):
                advance(program, None)
            if not running:
                return
            for call in self.wire.poll():
                if call.is_done and call in running:
                    advance(running.pop(call), self.wire.reply(call))

    def send(self, requests: Iterable[Request], concurrency: int = CONCURRENCY) -> None:
        def once(request: Request) -> Program:
            yield request

        self.run(map(once, requests), concurrency)

    def ask(self, request: Request) -> Reply:
        call = self.wire.start(self.route(request[0]), request[1])
        while not call.is_done:
            self.wire.poll()
        return self.wire.reply(call)

    def fill(self, keys: Sequence[bytes]) -> None:
        self.send((self.txn([], keys[at : at + BATCH_KEYS]) for at in range(0, len(keys), BATCH_KEYS)), 4)

    def open(self, requests: Iterable[Request]) -> list[Call]:
        calls = [self.wire.start(self.route(method), message) for method, message in requests]
        while not all(call.body or call.is_done for call in calls):
            self.wire.poll()
        return calls

    def drain(self, calls: Iterable[Call], events: int) -> None:
        """Reads streams until they have delivered so many values together."""
        value = self.wire.encoded(self.value)
        while True:
            for call in calls:
                if call.is_done:
                    raise RuntimeError(f"{call.route} ended")
                events -= call.body.count(value)
                del call.body[: -len(value) + 1]
            if events <= 0:
                return
            calls = self.wire.poll()


class StoreApi(Api):
    def route(self, method: str) -> str:
        return ("/v1/" if isinstance(self.wire, Json) else "/godwit.store.v1.Store/") + method

    def put(self, key: bytes) -> Request:
        return "Put", {"1 key": key, "2 value": self.value}

    def get(self, key: bytes) -> Request:
        return "Get", {"1 key": key}

    def txn(self, compared: Sequence[bytes], written: Sequence[bytes]) -> Request:
        compares = [{"1 key": key, "4 version": 0} for key in compared]
        return "Txn", {"1 compare": compares, "2 success": [{"2 put": self.put(key)[1]} for key in written]}

    def scan(self, prefix: bytes, expected: int) -> Program:
        return self.pages("Scan", {"1 prefix": prefix}, expected)

    def pages(self, method: str, message: Message, expected: int) -> Program:
        while True:
            page = yield method, message
            expected -= len(page.all("1 pairs"))
            if not (start := page.octets("2 next")):
                break
            message = {**message, "2 start": start}
        assert expected == 0, expected

    def watch(self, prefix: bytes, after: int = 0) -> Request:
        return "Watch", {"2 prefix": prefix} | ({"7 afterRevision": after} if after else {})

    def revision(self, put: Reply) -> int:
        return put.number("1 revision")

    def lease(self, key: bytes) -> Program:
        lease = (yield "LeaseGrant", {"1 ttlMs": 600_000, "2 prefix": key}).number("1 id")
        yield "Put", {**self.put(key)[1], "3 lease": lease}
        yield "LeaseRevoke", {"1 id": lease, "2 prefix": key}

    def lock(self, name: bytes) -> Program:
        held = yield "Lock", {"1 name": name, "3 ttlMs": 600_000}
        yield "Unlock", {"1 name": name, "2 token": held.number("2 token")}


class EtcdApi(Api):
    ROUTES: ClassVar = {
        "put": ("etcdserverpb.KV/Put", "kv/put"),
        "range": ("etcdserverpb.KV/Range", "kv/range"),
        "txn": ("etcdserverpb.KV/Txn", "kv/txn"),
        "watch": ("etcdserverpb.Watch/Watch", "watch"),
        "grant": ("etcdserverpb.Lease/LeaseGrant", "lease/grant"),
        "revoke": ("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
        "lock": ("v3lockpb.Lock/Lock", "lock/lock"),
    }

    def route(self, method: str) -> str:
        grpc, gateway = self.ROUTES[method]
        return f"/v3/{gateway}" if isinstance(self.wire, Json) else f"/{grpc}"

    def put(self, key: bytes) -> Request:
        return "put", {"1 key": key, "2 value": self.value}

    def get(self, key: bytes) -> Request:
        return "range", {"1 key": key}

    def txn(self, compared: Sequence[bytes], written: Sequence[bytes]) -> Request:
        compares = [{"3 key": key, "4 version": 0} for key in compared]
        return "txn", {
            "1 compare": compares,
            "2 success": [{"2 request_put": self.put(key)[1]} for key in written],
        }

    def scan(self, prefix: bytes, expected: int) -> Program:
        """etcd counts the rest of a range for every page, so a request names one page of `numbered` keys."""
        for at in range(0, expected, PAGE_KEYS):
            page = yield (
                "range",
                {"1 key": numbered(prefix, at), "2 range_end": numbered(prefix, at + PAGE_KEYS)},
            )
            assert len(page.all("2 kvs")) == min(PAGE_KEYS, expected - at)

    def watch(self, prefix: bytes, after: int = 0) -> Request:
        create = {"1 key": prefix, "2 range_end": prefix + b"\xff", "3 start_revision": after and after + 1}
        return "watch", {"1 create_request": create}

    def revision(self, put: Reply) -> int:
        return Reply(put.all("1 header")[0]).number("3 revision")

    def lease(self, key: bytes) -> Program:
        lease = (yield "grant", {"1 TTL": 600}).number("2 ID")
        yield "put", {**self.put(key)[1], "3 lease": lease}
        yield "revoke", {"1 ID": lease}

    def lock(self, name: bytes) -> Program:
        lease = (yield "grant", {"1 TTL": 600}).number("2 ID")
        yield "lock", {"1 name": name, "2 lease": lease}
        yield "revoke", {"1 ID": lease}
