"""Uses every name that the docs of release 0.6.0 show for Python. It must pass under pytest, unchanged, with every later package."""
import asyncio
import os

import godwit
import godwit.testing
import pytest
from godwit.store.v1 import store_pb2 as pb

ENDPOINTS = os.environ["GODWIT_CONNECT"].split(",")
# These need an outage, a contended key, an old token or an old host, so the program only names them.
NAMED = godwit.UnavailableError, godwit.ConflictError, godwit.OutOfRangeError, godwit.UnsupportedError


@pytest.fixture
def db():
    with godwit.Client(ENDPOINTS, timeout=30, user="ann", origin="local") as client:
        yield client


def test_keys(db):
    db.with_user("bob").put("k/1", "één", ttl=600)
    db.put(b"k/2", b"\xff")
    assert db.add("k/3", 2, ttl=600) == 2
    for read in "index", "lease", "follower":
        assert db.get("k/1", read=read).value == "één".encode()
    assert db.get("absent", read=godwit.Stale(5)) is None
    assert db.append("log/", "a") < db.append("log/", "b")
    snapshot = db.snapshot("k/")
    db.delete("k/1")
    assert [pair.key for pair in db.scan("k/", end=b"k/3", limit=50, reverse=True)] == [b"k/2"]
    assert len(list(db.scan(prefix="k/", snapshot=snapshot))) == db.count("k/", snapshot=snapshot) == db.count("k/") + 1 == 3
    assert db.get("k/1", snapshot=db.snapshot(prefix="k/")) is None
    assert isinstance(db.get("k/1", snapshot=snapshot), godwit.KeyValue)

    put = pb.Operation(put=pb.PutRequest(key=b"k/1", value=b"again"))
    outcome = db.txn(pb.TxnRequest(compare=[pb.Compare(key=b"k/1", exists=False)], success=[put]))
    assert outcome.succeeded and not outcome.results_omitted

    with pytest.raises(godwit.GodwitError) as raised:
        db.add("k/1", 1)
    assert (raised.value.reason, raised.value.maybe_applied) == ("NOT_A_NUMBER", False)
    assert issubclass(godwit.UnknownOutcomeError, godwit.UnavailableError)


def test_watches(db):
    snapshot = db.snapshot("job/")
    with db.watch(prefix="job/") as changes:
        with pytest.raises(TimeoutError):
            changes.next(timeout=0)
        db.put("job/1", "queued")
        assert next(changes).pair.value == b"queued"
        token = changes.resume_token
    db.delete("job/1")
    with db.watch(prefix="job/", resume_token=token) as changes:
        event = changes.next(timeout=30)
        assert (event.key, event.pair) == (b"job/1", None)
    with db.watch(prefix="job/", snapshot=snapshot) as changes:
        assert next(changes).pair.value == b"queued"
    db.put("job/2", "cached")
    with db.cache("job/") as jobs:
        assert jobs.get("job/2").value == b"cached" and list(jobs.copy()) == [b"job/2"]


def test_transactions(db):
    def pay(tx: godwit.Transaction) -> godwit.PendingKey:
        ann = tx.entity("teams", "ann")
        price, balance = tx.get_many(["price", (ann, "balance")])
        if int(balance or 0) < int(price):
            raise ValueError("insufficient funds")
        assert ann.get("balance") == balance and ann.scan("bal", limit=1) and tx.get("absent") is None
        ann.add("balance", -5)
        ann.put("paid", "yes")
        tx.entity("teams", "bob", passive=True).add("balance", 5)
        tx.put("last", "ann")
        return ann.append("payments/", "to bob")

    def close(tx: godwit.Transaction) -> None:
        tx.delete_range("las")
        tx.entity("teams", "ann").delete_range("payments/")
        tx.entity("teams", "bob").destroy()

    ann = db.entity("teams", "ann")
    db.put("price", "5")
    ann.put("balance", "7")
    assert ann.get(db.transact(pay).key).value == b"to bob"
    with pytest.raises(ValueError):
        db.transact(pay)
    db.transact(close)
    assert db.get("last") is None and ann.count() == 2 and db.entity("teams", "bob").locate() is None
    with pytest.raises(godwit.UsageError):
        db.transact(lambda tx: db.put("outside", "1"))
    ann.destroy()


def test_entities(db):
    red, teams = db.entity("teams", "red"), db.collection("teams")
    red.create()
    red.move_to("local", timeout=60)
    red.pin("local", timeout=60)
    assert [(it.id, it.region) for it in db.entities("teams")] == [("red", red.locate().region)]
    red.unpin()
    red.put("name", "Red", ttl=600)
    assert db.entity("teams", "red", passive=True).add("size", 2) == 2
    assert [pair.key for pair in red.scan("", end=b"t", limit=1, reverse=True)] == [b"size"]
    with red.watch() as states:
        assert next(states) == {b"name": b"Red", b"size": b"2"}

    snapshot = teams.snapshot()
    pairs, token = red.scan_with_token("inbox/", limit=50, reverse=True)
    key = red.append("inbox/", "hello")
    assert not pairs and [(row.id, row.pair.key) for row in teams.scan(snapshot=snapshot)] == [("red", b"name"), ("red", b"size")]
    with red.changes("inbox/", resume_token=token) as batches:
        batch = next(batch for batch in batches if batch.events)
        assert not batch.reset and [(event.key, event.pair.value) for event in batch.events] == [(key, b"hello")]
    with db.change_group() as group:
        group.add("red's inbox", red, "inbox/", resume_token=token)
        name, batch = next((name, batch) for name, batch in group if batch.error or batch.events)
        assert (name, batch.error, batch.events[0].key) == ("red's inbox", None, key)
        group.remove(name)
    with teams.watch(snapshot=snapshot) as batches:
        assert [(event.id, event.key, event.pair.value) for event in next(filter(None, batches))] == [("red", key, b"hello")]
        assert not batches.lacking
        token = batches.resume_token
    assert red.delete_range("inbox/") == 1
    with teams.watch(resume_token=token) as batches:
        assert [(event.key, event.pair) for event in next(filter(None, batches))] == [(key, None)]
    red.delete("name")
    assert red.delete_range() == 1
    red.destroy()


def test_leases_and_locks(db):
    lease = db.grant(60, prefix="workers/")
    db.put("workers/1", "ready", lease=lease)
    db.renew(lease)
    db.revoke(lease)
    assert db.get("workers/1") is None

    def record(tx: godwit.Transaction) -> None:
        tx.require(lock)
        tx.put("audit/total", "150")

    with db.lock("audit/leader", ttl=15, wait=60) as lock:
        assert lock.held and lock.token > 0
        db.transact(record)
        db.proclaim(lock, "ann")
        with db.observe("audit/leader") as leaders:
            assert next(leaders).value == db.leader("audit/leader").value == b"ann"
    with pytest.raises(godwit.LockLostError), db.lock("lost"):
        db.delete("lost")


def test_asyncio():
    async def main() -> None:
        async def record(tx) -> None:
            await tx.require(lock)
            tx.put("async/total", await tx.get("async/a"))

        async with godwit.AsyncClient([f"http://{ENDPOINTS[0]}"]) as db, db.lock("leader") as lock:
            async with db.watch(prefix="async/") as changes:
                await db.put("async/a", "1")
                assert (await anext(changes)).key == b"async/a"
            await db.transact(record)
            assert [pair.value async for pair in db.scan("async/")] == [b"1", b"1"]
            assert await db.entity("teams", "blue").add("size", 1) == 1

    asyncio.run(main())


def test_credentials():
    ca, cert, key = (f"{os.environ['CERTS']}/{name}" for name in ("ca.crt", "client.ann.crt", "client.ann.key"))
    for logins, credentials in enumerate([
        godwit.Credentials.certificate(ca, cert, key),
        godwit.Credentials.password(ca, "ann", "test"),
        godwit.Credentials.token(ca, os.environ["TOKEN"]),
    ]):
        db = godwit.Client([os.environ["SECURE"]], credentials=credentials)
        assert db.add("logins", 1) == logins + 1
        db.close()


def test_fixtures(godwit_cluster, godwit_client, tmp_path):
    godwit_client.put("greeting", "hello")
    with godwit.Client(godwit_cluster.endpoints) as db:
        assert db.get("greeting").value == b"hello"
    with godwit.testing.dev_cluster(tmp_path) as other, godwit.Client(other.endpoints) as db:
        assert db.get("greeting") is None
