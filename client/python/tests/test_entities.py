"""Entities, with moves at chosen moments. Each test moves its own, since a reused id keeps its region."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fake import FakeHost
from godwit import (
    Client,
    InvalidError,
    Location,
    PreconditionError,
    Transaction,
    UnavailableError,
    UnknownOutcomeError,
)
from godwit._background import run
from godwit._connection import Health
from godwit.store.v1 import store_pb2 as pb
from godwit.testing import DevCluster
from support import TIMEOUT_S, Proxy, eventually, two_regions


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    yield from two_regions(tmp_path_factory.mktemp("regions"))


@pytest.fixture
def db(godwit_client: Client) -> Client:
    assert list(godwit_client.entities("users")) == []
    return godwit_client


def test_keys_and_ttls_survive_a_move(db: Client) -> None:
    ann = db.entity("users", "ann")
    assert (ann.get("a"), ann.locate(), ann.create(), ann.create()) == (None, None, True, False)
    ann.put("a", "", ttl=3_600)
    assert (ann.add("b", 2), ann.locate()) == (2, Location("ann", "us", pinned=False))
    ann.pin("eu")
    assert list(db.entities("users")) == [Location("ann", "eu", pinned=True)]
    assert [(pair.key, bool(pair.expires_at)) for pair in ann.scan()] == [(b"a", True), (b"b", False)]
    ann.unpin()
    assert (ann.delete("a"), ann.count(), ann.locate()) == (True, 1, Location("ann", "eu", pinned=False))
    assert (ann.destroy(), ann.destroy(), ann.get("b")) == (True, False, None)


def test_a_large_entity_is_read_in_parts(db: Client) -> None:
    ann = db.entity("users", "large")
    for key in "abcd":
        ann.put(key, bytes(900_000))
    scans = ann.scan(), ann.scan(reverse=True), ann.scan(start="b", limit=1)
    assert [b"".join(pair.key for pair in scan) for scan in scans] == [b"abcd", b"dcba", b"b"]
    with ann.watch() as states:
        assert b"".join(next(states)) == b"abcd"


def test_an_entity_of_32_mb_is_moved_watched_and_destroyed(db: Client, godwit_cluster: DevCluster) -> None:
    ann, values = db.entity("users", "huge"), {b"%05d" % n: b"%1590d" % n for n in range(20_000)}
    puts = [pb.Operation(put=pb.PutRequest(key=key, value=value)) for key, value in values.items()]
    for first in range(0, len(puts), 100):
        steps = [pb.EntityOperation(entity=ann.name, operation=put) for put in puts[first : first + 100]]
        db.txn(pb.EntityTxnRequest(success=steps))
    with ann.watch() as states, Client(godwit_cluster.endpoints, timeout=1) as impatient:
        assert next(states) == values
        impatient.entity("users", "huge").pin("eu")
        assert (ann.locate(), ann.delete_range(end="05000")) == (Location("huge", "eu", pinned=True), 5_000)
        eventually(lambda: len(states.next(TIMEOUT_S)) == 15_000)
        db.transact(lambda tx: tx.entity("users", "huge").destroy())
        eventually(lambda: states.next(TIMEOUT_S) == {})
    assert ann.locate() is None


def test_an_entity_beyond_40_mib_moves(db: Client) -> None:
    ann = db.entity("users", "giant")
    for key in range(48):
        ann.put(str(key), bytes(900_000))
    ann.move_to("eu")
    assert (ann.locate(), ann.count()) == (Location("giant", "eu", pinned=False), 48)


def test_a_slow_move_is_one_attempt_with_its_own_timeout() -> None:
    host = FakeHost(1)
    host.stalls = True
    with Client(host.endpoint, timeout=0.5) as client:
        ann = client.entity("users", "ann")
        with pytest.raises(ValueError, match="timeout"):
            ann.pin(timeout=0)
        with pytest.raises(UnavailableError):
            ann.move_to("eu", timeout=2)
        threading.Timer(2, host.heal).start()
        ann.move_to("eu")
    host.stop()
    assert host.moves == 2


def test_a_range_of_keys_is_deleted(db: Client) -> None:
    ann = db.entity("users", "ranges")
    assert (ann.delete_range(), ann.locate()) == (0, None)
    for key in b"\0", "a", "b1", "b2", "b3", "c", b"\xff\xff":
        ann.put(key, "")
    assert (ann.delete_range("b", start="b2"), ann.delete_range("a", start="c")) == (2, 0)
    assert [pair.key for pair in ann.scan()] == [b"\0", b"a", b"b1", b"c", b"\xff\xff"]
    assert (ann.delete_range(b"\xff"), ann.delete_range(), ann.count()) == (1, 4, 0)
    assert ann.locate()


def test_a_count_that_was_lost_is_reported_as_unknown(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    ann, retried = db.entity("users", "lost-count"), proxied.entity("users", "lost-count")
    retried.put("a", "")
    proxy.reply_bytes = 0
    calling = pool.submit(retried.delete_range)
    eventually(lambda: ann.count() == 0)
    proxy.down = True
    with pytest.raises(UnknownOutcomeError, match="unknown") as unknown:
        calling.result()
    assert unknown.value.maybe_applied


def test_a_retried_creation_returns_true(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    ann, retried = db.entity("users", "created"), proxied.entity("users", "created")
    proxy.reply_bytes = 0
    creating = pool.submit(retried.create)
    eventually(ann.locate)
    proxy.down = True
    assert (creating.result(), retried.create()) == (True, False)


def test_a_retried_pin_does_not_undo_a_later_unpin(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    ann, retried = db.entity("users", "pinned-once"), proxied.entity("users", "pinned-once")
    retried.put("a", "")
    proxy.reply_bytes = 0
    pinning = pool.submit(retried.pin)
    eventually(lambda: (found := ann.locate()) and found.pinned)
    ann.unpin()
    proxy.down = True
    pinning.result()
    assert (found := ann.locate())
    assert not found.pinned


def test_a_plain_read_under_an_entity_says_how_to_name_it(db: Client) -> None:
    with pytest.raises(InvalidError, match="name the entity"):
        db.get("users/ann/cart")
    with pytest.raises(InvalidError, match="name the entity"):
        db.transact(lambda tx: tx.get("users/ann/cart"))
    with pytest.raises(InvalidError, match="name the entity"), db.watch(prefix="users/ann/"):
        pass


@pytest.mark.parametrize("call", ["destroy", "delete"])
def test_a_retry_returns_the_first_outcome(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor, call: str
) -> None:
    ann, retried = db.entity("users", f"first-{call}"), proxied.entity("users", f"first-{call}")
    retried.put("a", "")
    proxy.reply_bytes = 0
    calling = pool.submit(retried.destroy if call == "destroy" else lambda: retried.delete("a"))
    eventually(lambda: ann.get("a") is None)
    proxy.down = True
    assert calling.result() is True


def test_an_attempt_that_was_never_sent_leaves_no_doubt(db: Client, proxy: Proxy, proxied: Client) -> None:
    assert proxied.entity("users", "certain").create()
    proxy.down = True
    eventually(lambda: not proxy.connections)
    # The client must have seen the connection end, or it would send the attempt.
    eventually(lambda: run(proxied._async._transport._failover._current.check()) is Health.SILENT)
    assert not proxied.entity("users", "certain").create()


def test_swapped_bounds_are_refused_everywhere(db: Client) -> None:
    def misuse(tx: Transaction) -> None:
        for scope in tx, tx.entity("users", "ann"):
            for call in scope.scan, scope.count, scope.delete_range:
                with pytest.raises(InvalidError, match="after"):
                    call(start="z", end="a")
            assert scope.scan(start="a", end="a") == {}

    db.transact(misuse)
    ann = db.entity("users", "ann")
    for call in db.count, ann.count, ann.delete_range:
        with pytest.raises(InvalidError, match="after"):
            call(start="z", end="a")


@pytest.mark.parametrize(("end", "error"), [(None, TypeError), ("", InvalidError), (b"", InvalidError)])
def test_a_missing_end_deletes_nothing(db: Client, end: Any, error: type[Exception]) -> None:
    ann = db.entity("users", "unread")
    ann.put("feed/1", "")
    with pytest.raises(error):
        ann.delete_range("feed/", end=end)
    with pytest.raises(error):
        db.transact(lambda tx: tx.entity("users", "unread").delete_range("feed/", end=end))
    assert ann.count() == 1


def test_a_retried_destruction_spares_a_new_entity(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    ann = db.entity("users", "reborn")
    proxied.entity("users", "reborn").put("old", "")
    proxy.reply_bytes = 0
    destroying = pool.submit(proxied.transact, lambda tx: tx.entity("users", "reborn").destroy())
    eventually(lambda: ann.locate() is None)
    ann.put("new", "")
    proxy.down = True
    destroying.result()
    assert [pair.key for pair in ann.scan()] == [b"new"]


def test_deleted_keys_are_not_read_and_do_not_conflict(db: Client, other: Client) -> None:
    def replace(tx: Transaction) -> None:
        user = tx.entity("users", "replaced")
        user.destroy()
        user.add("b")
        seen.append((user.get("a"), user.scan()))
        other.entity("users", "replaced").add("a")

    seen: list[object] = []
    db.entity("users", "replaced").put("b", "not a number")
    db.transact(replace)
    assert seen == [(None, {b"b": b"1"})]
    assert [pair.key for pair in db.entity("users", "replaced").scan()] == [b"b"]


def test_a_write_after_a_destruction_keeps_the_region_and_the_pin(db: Client) -> None:
    def replace(tx: Transaction) -> None:
        user = tx.entity("users", "kept")
        user.destroy()
        user.put("new", "")

    ann = db.entity("users", "kept")
    ann.put("old", "")
    ann.pin("eu")
    db.transact(replace)
    assert ([pair.key for pair in ann.scan()], ann.locate()) == (
        [b"new"],
        Location("kept", "eu", pinned=True),
    )


def test_entities_begin_at_the_origin(db: Client, godwit_cluster: DevCluster) -> None:
    with Client(godwit_cluster.endpoints[0], timeout=TIMEOUT_S, origin="eu") as client:
        client.with_user("ann").entity("users", "origin-1").put("a", "")
        client.transact(lambda tx: tx.entity("users", "origin-2").put("a", ""))
    assert [location.region for location in db.entities("users")] == ["eu", "eu"]
    with Client(godwit_cluster.endpoints, timeout=TIMEOUT_S, origin="mars") as client:
        with pytest.raises(InvalidError, match="mars"):
            client.get("a")
        with pytest.raises(InvalidError, match="mars"), client.watch("a"):
            pass
    with pytest.raises(ValueError, match="origin"):
        Client(godwit_cluster.endpoints, origin="eu\n")


def test_passive_calls_move_no_entity(db: Client, godwit_cluster: DevCluster) -> None:
    def visit(tx: Transaction) -> None:
        user = tx.entity("users", "resident", passive=True)
        user.put("copy", user.get("n") or str(user.count()))

    def has_traveller_moved() -> bool:
        resident = abroad.entity("users", "resident", passive=True)
        resident.put("a", str(resident.add("n")))
        assert [*resident.scan("a")] == [resident.get("a")]
        assert (resident.delete("a"), resident.delete_range("a")) == (True, 0)
        abroad.transact(visit)
        abroad.entity("users", "traveller").add("n")
        return Location("traveller", "eu", pinned=False) in db.entities("users")

    for id in "resident", "traveller":
        db.entity("users", id).create()
    godwit_cluster.run("admin", "resume", "balance")
    try:
        with Client(godwit_cluster.endpoints[1], timeout=TIMEOUT_S) as abroad:
            eventually(has_traveller_moved)
    finally:
        godwit_cluster.run("admin", "pause", "balance")
    assert db.entity("users", "resident").locate() == Location("resident", "us", pinned=False)


@pytest.mark.parametrize("read", ["get", "scan"])
def test_a_transaction_conflicts_with_a_creation_and_with_changes_across_a_move(
    db: Client, other: Client, read: str
) -> None:
    def copy(tx: Transaction) -> None:
        user = tx.entity("users", read)
        seen.append(user.get("n") if read == "get" else user.scan().get(b"n"))
        if len(seen) == 3:
            other.entity("users", read).move_to("eu")
        if len(seen) <= 3:
            other.entity("users", read).add("n")
        tx.add("copies")
        tx.entity("users", "bob").put("n", seen[-1] or "")

    seen: list[bytes | None] = []
    db.transact(copy)
    assert seen == [None, b"1", b"2", b"3"]
    assert db.transact(lambda tx: (tx.get("copies"), tx.entity("users", "bob").get("n"))) == (b"1", b"3")


def test_an_exception_discards_an_entitys_writes(db: Client) -> None:
    def fail(tx: Transaction) -> None:
        tx.entity("users", "ann").put("a", "")
        assert (tx.entity("users", "ann").count(), tx.get("a")) == (1, None)
        raise KeyError

    with pytest.raises(KeyError):
        db.transact(fail)
    assert db.entity("users", "ann").locate() is None


def test_a_retry_and_a_watch_follow_a_move(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor
) -> None:
    ann = db.entity("users", "retried")
    ann.put("old", "")
    with proxied.entity("users", "retried").watch() as states:
        assert next(states) == {b"old": b""}
        proxy.reply_bytes = 0
        adding = pool.submit(proxied.entity("users", "retried").add, "n")
        eventually(lambda: ann.get("n"))
        ann.delete("old")
        ann.move_to("eu")
        proxy.down = True
        assert (adding.result(), states.next(TIMEOUT_S)) == (1, {b"n": b"1"})
        ann.delete("n")
        assert states.next(TIMEOUT_S) == {}


def test_bad_names_are_refused(db: Client) -> None:
    with pytest.raises(PreconditionError, match="no collection"):
        db.entity("user", "ann").get("a")
    with pytest.raises(InvalidError, match="256"):
        db.entity("users", "a/b").put("a", "")
    with pytest.raises(TypeError, match="NoneType"):
        db.entity("users", None)  # type: ignore[arg-type]
