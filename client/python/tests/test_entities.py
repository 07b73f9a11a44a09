"""Entities, with moves at chosen moments. Each test moves its own, since a reused id keeps its region."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from godwit import Client, InvalidError, Location, PreconditionError, Transaction
from godwit.testing import DevCluster, dev_cluster
from support import TIMEOUT_S, Proxy, eventually


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """The first endpoint is in `us`, and the second in `eu`. Nothing moves by itself."""
    with dev_cluster(tmp_path_factory.mktemp("regions"), "--regions=2", "--hosts=3") as cluster:
        cluster.run("collection", "create", "users")
        cluster.run("admin", "pause", "balance")
        yield cluster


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


def test_a_large_entity_is_read_in_parts_and_stays(db: Client) -> None:
    ann = db.entity("users", "large")
    for key in "abcd":
        ann.put(key, bytes(900_000))
    scans = ann.scan(), ann.scan(reverse=True), ann.scan(start="b", limit=1)
    assert [b"".join(pair.key for pair in scan) for scan in scans] == [b"abcd", b"dcba", b"b"]
    with ann.watch() as states:
        assert b"".join(next(states)) == b"abcd"
    with pytest.raises(PreconditionError, match="MiB"):
        ann.move_to("eu")


@pytest.mark.parametrize("read", ["get", "scan"])
def test_a_transaction_conflicts_with_a_creation_and_with_changes_across_a_move(
    db: Client, read: str
) -> None:
    def copy(tx: Transaction) -> None:
        user = tx.entity("users", read)
        seen.append(user.get("n") if read == "get" else user.scan().get(b"n"))
        if len(seen) == 3:
            db.entity("users", read).move_to("eu")
        if len(seen) <= 3:
            db.entity("users", read).add("n")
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
