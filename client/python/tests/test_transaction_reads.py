"""A transaction's reads: several at once, and stale ones, which must never decide its outcome."""

import asyncio
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

import round_trips
from godwit import (
    AccessError,
    AsyncClient,
    AsyncTransaction,
    Client,
    Entity,
    InvalidError,
    PreconditionError,
    Scope,
    Transaction,
    UnavailableError,
)
from godwit._transaction import READS_AT_ONCE_MAX
from godwit.store.v1 import store_pb2 as pb
from godwit.testing import DevCluster, dev_cluster
from stale import StaleHost
from support import TIMEOUT_S

READS: dict[str, Callable[[Scope], object]] = {
    "get": lambda scope: scope.get("a"),
    "get_many": lambda scope: scope.get_many(["a", "z"]),
    "scan": lambda scope: scope.scan("a"),
    "last": lambda scope: scope.scan("a", limit=1, reverse=True),
    "count": lambda scope: scope.count("a"),
}


class Space:
    """The plain keys, or a new entity. Changes through `keys` bypass the stale host."""

    def __init__(self, db: Client, id: str | None) -> None:
        self.keys: Client | Entity = db.entity("users", id) if id else db
        self._id = id

    def within(self, tx: Transaction) -> Scope:
        return tx.entity("users", self._id) if self._id else tx


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with dev_cluster(tmp_path_factory.mktemp("reads")) as cluster:
        cluster.run("collection", "create", "users")
        yield cluster


@pytest.fixture
def host(godwit_cluster: DevCluster) -> Iterator[StaleHost]:
    host = StaleHost(godwit_cluster.endpoints[0])
    yield host
    host.stop()


@pytest.fixture
def stale(host: StaleHost) -> Iterator[Client]:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture(params=["plain", "entity"])
def space(db: Client, request: pytest.FixtureRequest) -> Space:
    return Space(db, uuid.uuid4().hex if request.param == "entity" else None)


@pytest.mark.parametrize("ending", ["return", "raise"])
@pytest.mark.parametrize("change", ["create", "delete"])
@pytest.mark.parametrize("read", READS)
def test_a_stale_read_decides_no_outcome(
    db: Client, stale: Client, space: Space, read: str, change: str, ending: str
) -> None:
    def look(tx: Transaction) -> object:
        seen.append(READS[read](space.within(tx)))
        if ending == "raise":
            raise KeyError(seen[-1])
        return seen[-1]

    def outcome(client: Client) -> object:
        try:
            return client.transact(look)
        except KeyError as error:
            return error.args[0]

    seen: list[object] = []
    if change == "delete":
        space.keys.put("a", "")
    old = outcome(stale)
    if change == "delete":
        space.keys.delete("a")
    else:
        space.keys.put("a", "")
    assert outcome(stale) == outcome(db) != old
    assert seen[1] == old


def test_asyncio_validates_too(db: Client, host: StaleHost) -> None:
    async def look(tx: AsyncTransaction) -> list[bytes | None]:
        values = await tx.get_many(["a", (tx.entity("users", "async"), "a")])
        if values[0] is None:
            raise KeyError
        return values + await tx.entity("users", "async").get_many(["a"])

    async def main() -> None:
        async with AsyncClient(host.endpoint, timeout=TIMEOUT_S) as client:
            with pytest.raises(KeyError):
                await client.transact(look)
            db.put("a", "1")
            assert await client.transact(look) == [b"1", None, None]
            host.answers.clear()
            await client.transact(look)
            db.entity("users", "async").put("a", "2")
            assert await client.transact(look) == [b"1", b"2", b"2"]

    asyncio.run(main())


def test_a_stale_writer_commits_nothing(host: StaleHost, stale: Client, space: Space) -> None:
    def copy(tx: Transaction) -> None:
        seen.append(space.within(tx).get("a"))
        space.within(tx).add(b"saw " + (seen[-1] or b""))
        host.answers.clear()

    seen: list[bytes | None] = []
    space.keys.put("a", "old")
    stale.transact(lambda tx: space.within(tx).get("a"))
    space.keys.put("a", "new")
    stale.transact(copy)
    assert (seen, [pair.key for pair in space.keys.scan("saw")]) == ([b"old", b"new"], [b"saw new"])
    assert host.calls()[2:] == ["Read?", "Commit", "Turn", "Read", "Commit"]


@pytest.mark.parametrize("first", [None, b"0"])
@pytest.mark.parametrize("read", ["get", "scan"])
def test_a_value_that_changes_back_hides_nothing(
    stale: Client, space: Space, read: str, first: bytes | None
) -> None:
    """`z` is 1 only while `a` is."""

    def look(tx: Transaction) -> object:
        scope, is_first = space.within(tx), not runs
        runs.append(tx)
        a = scope.get("a") if read == "get" else scope.scan("a").get(b"a")
        if is_first:
            space.keys.put("a", "1")
            space.keys.put("z", "1")
        z = scope.get("z") if read == "get" else scope.scan("z").get(b"z")
        if is_first:
            reset()
        return a, z

    def reset() -> None:
        for key in "za":
            space.keys.delete(key)
            if first:
                space.keys.put(key, first)

    runs: list[object] = []
    reset()
    assert stale.transact(look) == (first, first)


@pytest.mark.parametrize("read", ["get", "scan", "count"])
def test_a_value_that_was_changed_back_conflicts(stale: Client, space: Space, read: str) -> None:
    space.keys.put("a", "0")
    stale.transact(lambda tx: READS[read](space.within(tx)))
    for value in "10":
        space.keys.put("a", value)
    seen: list[object] = []
    stale.transact(lambda tx: seen.append(READS[read](space.within(tx))))
    assert len(seen) == 2


def test_no_page_is_older_than_the_first(db: Client, host: StaleHost, stale: Client) -> None:
    def last(tx: Transaction) -> bytes:
        return tx.entity("users", "pages").scan()[b"z"]

    user = db.entity("users", "pages")
    for key in "abcde":
        user.put(key, bytes(900_000))
    user.put("z", "old")
    stale.transact(last)
    assert len(host.requests) > 2
    user.put("z", "new")
    host.answers.pop(next(iter(host.answers)))
    assert stale.transact(last) == b"new"


@pytest.mark.parametrize("read", ["get", "scan"])
def test_an_add_to_a_stale_value_raises_nothing(stale: Client, space: Space, read: str) -> None:
    def add(tx: Transaction) -> None:
        space.within(tx).add("a")
        READS[read](space.within(tx))

    space.keys.put("a", "not a number")
    with pytest.raises(PreconditionError):
        stale.transact(add)
    space.keys.put("a", "1")
    stale.transact(add)
    assert space.keys.add("a", 0) == 2


def test_a_commit_is_not_refused_for_a_stale_value(db: Client, stale: Client) -> None:
    def follow(tx: Transaction) -> None:
        tx.put(tx.get("a") or "", "")

    with pytest.raises(InvalidError):
        stale.transact(follow)
    db.put("a", "b")
    stale.transact(follow)
    assert db.get("b")


def test_a_commit_that_may_be_applied_is_not_repeated(db: Client, host: StaleHost, stale: Client) -> None:
    def fail(request: Any, context: grpc.ServicerContext) -> None:
        if isinstance(request, pb.CommitRequest) and codes:
            db.add("a")
            context.abort(codes.pop(), "the commit failed")

    codes = [grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNAVAILABLE]
    host.before = fail
    with pytest.raises(InvalidError) as raised:
        stale.transact(lambda tx: tx.put("b", tx.get("a") or ""))
    assert (raised.value.maybe_applied, host.calls()) == (True, ["Read?", "Commit", "Commit"])


def test_a_stale_read_loses_no_lock(db: Client, stale: Client) -> None:
    stale.transact(lambda tx: tx.get("lock"))
    with db.lock("lock") as lock:
        stale.transact(lambda tx: tx.require(lock))
        assert lock.held


@pytest.mark.parametrize("read", ["scan", "count"])
def test_a_read_outlasts_the_compaction_of_its_instant(
    db: Client, stale: Client, godwit_cluster: DevCluster, read: str
) -> None:
    def look(tx: Transaction) -> object:
        if len(seen) == 2:  # This attempt was to read at an earlier instant.
            godwit_cluster.run("kv", "compact", "a", str(db.put("a2", "")))
        seen.append(READS[read](tx))
        if len(seen) <= 2:
            db.put(f"a{len(seen) + 2}", "")
            db.delete("a")
        return seen[-1], tx.get("z")

    seen: list[object] = []
    db.put("a", "")
    assert stale.transact(look) == (db.transact(READS[read]), None)
    assert len(seen) >= 3


def test_nothing_is_returned_without_its_validation(db: Client, host: StaleHost, stale: Client) -> None:
    def fail(request: Any, context: grpc.ServicerContext) -> None:
        if isinstance(request, pb.CommitRequest):
            context.abort(code, "no validation")

    stale.transact(READS["get"])
    db.put("a", "new")
    host.before, code = fail, grpc.StatusCode.PERMISSION_DENIED
    with pytest.raises(AccessError):
        stale.transact(READS["get"])
    code = grpc.StatusCode.UNAVAILABLE
    with Client(host.endpoint, timeout=1) as impatient, pytest.raises(UnavailableError) as raised:
        impatient.transact(READS["get"])
    assert not raised.value.maybe_applied


def test_a_single_read_outlasts_changes_and_the_timeout(db: Client, host: StaleHost) -> None:
    def look(tx: Transaction) -> None:
        tx.scan("a")
        db.add("a")
        time.sleep(max(0, deadline - time.monotonic()))

    with Client(host.endpoint, timeout=3) as impatient:
        deadline = time.monotonic() + 3.1
        impatient.transact(look)
    assert [*dict.fromkeys(host.calls())] == ["Read?", "Commit", "Turn", "Read"]


def test_only_transactions_skip_the_quorum(db: Client, host: StaleHost, stale: Client) -> None:
    def look(tx: Transaction) -> object:
        return [
            (scope.get("a"), scope.scan("b"), scope.count("c")) for scope in (tx, tx.entity("users", "a"))
        ]

    calls = ["Get", "Scan", "Scan", "EntityGet", "EntityScan", "EntityScan"]
    stale.transact(lambda tx: None)
    stale.transact(look)
    for keys in stale, stale.entity("users", "a"):
        assert (keys.get("a"), [*keys.scan("b")], keys.count("c")) == (None, [], 0)
    assert host.calls() == [*["Read?"] * 6, "Commit", *calls]


def test_no_key_is_fetched_or_written_twice(host: StaleHost, stale: Client, space: Space) -> None:
    def count(tx: Transaction) -> None:
        scope = space.within(tx)
        for number in range(2, 200):
            scope.add("a")
            scope.put("b", bytes(100_000))
            assert scope.get_many(["a", "b"]) == [b"%d" % number, bytes(100_000)]

    space.keys.put("a", "1")
    stale.transact(count)
    assert (host.calls(), space.keys.add("a", 0)) == (["Read?", "Commit"], 199)


def test_get_many_reads_across_entities_at_once(db: Client, host: StaleHost, stale: Client) -> None:
    def look(tx: Transaction) -> list[bytes | None]:
        ann, bob = tx.entity("users", "ann"), tx.entity("users", "bob", passive=True)
        tx.put("b", "own")
        ann.add("a")
        bob.delete_range("c")
        assert tx.get_many([]) == ann.get_many([]) == []
        return tx.get_many(["a", (ann, "a"), (bob, b"a"), "b", (bob, "c"), b"a", "z"])

    db.put("a", "plain")
    db.entity("users", "ann").put("a", "1")
    db.entity("users", "bob").put("a", "bob")
    assert stale.transact(look) == [b"plain", b"2", b"bob", b"own", None, b"plain", None]
    read, commit = host.requests
    assert [each.entity for each in read.reads] == ["", "users/ann", "users/bob", ""]
    assert read.passive_entities == commit.passive_entities == ["users/bob"]


def test_get_many_is_bounded(db: Client, host: StaleHost, stale: Client) -> None:
    db.put("199", "last")
    assert stale.transact(lambda tx: tx.get_many(map(str, range(200)))) == [None] * 199 + [b"last"]
    assert [len(each.reads) for each in host.requests[:-1]] == [READS_AT_ONCE_MAX, 200 - READS_AT_ONCE_MAX]


def test_get_many_repeats_the_reads_that_did_not_fit(host: StaleHost, stale: Client, space: Space) -> None:
    values = {key: key.encode() * 900_000 for key in "abcdef"}
    for key, value in values.items():
        space.keys.put(key, value)
    assert stale.transact(lambda tx: space.within(tx).get_many(values)) == [*values.values()]
    assert host.calls().count("Read?") > 1


def test_a_failed_read_ends_the_others(db: Client, host: StaleHost, stale: Client) -> None:
    with pytest.raises(PreconditionError, match="no collection"):
        stale.transact(lambda tx: tx.get_many(["a", (tx.entity("unknown", "ann"), "a")]))
    assert host.calls() == ["Read?"]


def test_get_many_refuses_what_is_no_list_of_its_keys(db: Client) -> None:
    def misuse(tx: Transaction) -> None:
        for scope in tx, tx.entity("users", "ann"):
            wrong: Any
            for wrong in "key", b"key", [None]:
                with pytest.raises(TypeError):
                    scope.get_many(wrong)
        for wrong in foreign, db.entity("users", "ann"), "users/ann":
            with pytest.raises(ValueError, match="this transaction"):
                tx.get_many([(wrong, "a")])

    foreign = db.transact(lambda tx: tx.entity("users", "ann"))
    db.transact(misuse)


def test_the_measured_transactions(db: Client) -> None:
    for id in "payer", "payee":
        db.entity("users", id).put("balance", "10")
    round_trips.update(db, "payer")
    round_trips.transfer(db, "payer", "payee")
    values = [[pair.value for pair in db.entity("users", id).scan()] for id in ("payer", "payee")]
    assert values == [[b"9", b"1", b"1", b"1"], [b"11"]]
