"""`Read` and `Commit` themselves, at two hosts in different regions. `a` and `z` are in different shards."""

import functools
import random
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc
import pytest

from godwit import Client, Entity, Scope, Transaction
from godwit.store.v1 import store_pb2 as pb
from godwit.store.v1.store_pb2_grpc import StoreStub
from godwit.testing import DevCluster
from support import TIMEOUT_S, split, two_regions


class Host:
    """Makes each call once."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.stub = StoreStub(channel)

    def read(self, *reads: pb.Read, **fields: Any) -> list[pb.ReadResult]:
        return list(self.stub.Read(pb.ReadRequest(reads=reads, **fields), timeout=TIMEOUT_S).results)

    def commit(self, request: pb.CommitRequest) -> pb.CommitResponse:
        return self.stub.Commit(request, timeout=TIMEOUT_S)


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    yield from two_regions(tmp_path_factory.mktemp("commit"))


@pytest.fixture(scope="module")
def shared(godwit_cluster: DevCluster) -> Iterator[Client]:
    split(godwit_cluster, "m")
    with Client(godwit_cluster.endpoints, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture
def db(shared: Client) -> Client:
    """Without plain keys. Each test has new entities, so the old ones stay."""
    for pair in *shared.scan(end="u"), *shared.scan(start="v"):
        shared.delete(pair.key)
    return shared


@pytest.fixture
def us(godwit_cluster: DevCluster, db: Client) -> Iterator[Host]:
    with grpc.insecure_channel(godwit_cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
        yield Host(channel)


@pytest.fixture
def eu(godwit_cluster: DevCluster, db: Client) -> Iterator[Host]:
    with grpc.insecure_channel(godwit_cluster.endpoints[1], [("grpc.enable_http_proxy", 0)]) as channel:
        yield Host(channel)


@pytest.fixture(params=["plain", "entity"])
def name(request: pytest.FixtureRequest) -> str:
    """That of the plain keys, or of an absent entity."""
    return new_entity() if request.param == "entity" else ""


def new_entity() -> str:
    return f"users/{uuid.uuid4().hex}"


def entity(db: Client, name: str) -> Entity:
    return db.entity(*name.split("/"))


def keys_of(db: Client, name: str) -> Client | Entity:
    return entity(db, name) if name else db


def scope_of(tx: Transaction, name: str) -> Scope:
    return tx.entity(*name.split("/")) if name else tx


def stored(db: Client, name: str) -> dict[bytes, bytes]:
    """Leaves out the collection's own keys."""
    return {pair.key: pair.value for pair in keys_of(db, name).scan() if not pair.key.startswith(b"users/")}


def get(name: str, key: bytes) -> pb.Read:
    return pb.Read(entity=name, get=pb.GetRequest(key=key))


def put(name: str, key: bytes, value: bytes = b"") -> pb.Write:
    return pb.Write(entity=name, put=pb.PutRequest(key=key, value=value))


def add(name: str, key: bytes) -> pb.Write:
    return pb.Write(entity=name, add=pb.AddRequest(key=key, delta=1))


def append(name: str, prefix: bytes) -> pb.Write:
    return pb.Write(entity=name, append=pb.AppendRequest(prefix=prefix))


def commit_of(results: list[pb.ReadResult], *writes: pb.Write, **fields: Any) -> pb.CommitRequest:
    proofs = [result.proof for result in results]
    return pb.CommitRequest(proofs=proofs, writes=writes, request_id=uuid.uuid4().hex, **fields)


def reason_of(call: Callable[..., object], *arguments: object, **fields: object) -> object:
    with pytest.raises(grpc.RpcError) as raised:
        call(*arguments, **fields)
    return dict(list[Any](raised.value.trailing_metadata()))["godwit-reason"]


@contextmanager
def repeating(call: Callable[[], object]) -> Iterator[None]:
    """Keeps several calls under way during the block."""

    def repeat() -> None:
        while not stop.is_set():
            call()

    stop = threading.Event()
    with ThreadPoolExecutor(3) as pool:
        workers = [pool.submit(repeat) for _ in range(3)]
        try:
            yield
        finally:
            stop.set()
    for worker in workers:
        worker.result()


def random_write(rng: random.Random, name: str, model: dict[bytes, bytes]) -> pb.Write:
    """Also applies it to `model`."""
    key, end = sorted(rng.choices([b"a", b"b", b"c", b"d", b"o", b"p", b"q"], k=2))
    kind = rng.choices(["put", "add", "delete", "range", "destroy"], [4, 4, 2, 2, bool(name)])[0]
    key = rng.choice([key, end]) if kind != "range" else key
    if kind in ("put", "add"):
        model[key] = b"5" if kind == "put" else b"%d" % (int(model.get(key, b"0")) + 1)
        return put(name, key, b"5") if kind == "put" else add(name, key)
    if kind == "delete":
        model.pop(key, None)
        return pb.Write(entity=name, delete=pb.DeleteRequest(key=key))
    for each in [each for each in model if kind == "destroy" or key <= each < end]:
        del model[each]
    if kind == "destroy":
        return pb.Write(entity=name, destroy=True)
    return pb.Write(entity=name, delete_range=pb.DeleteRangeRequest(start=key, end=end))


def test_reads_and_the_commit_apply_writes_in_order(db: Client, us: Host, eu: Host, name: str) -> None:
    rng, model = random.Random(1), dict[bytes, bytes]()
    scans = [pb.ScanRequest(end=b"r", limit=2, reverse=reverse) for reverse in (False, True)]
    scans += [pb.ScanRequest(end=b"r"), pb.ScanRequest(end=b"r", count_only=True)]
    reads = [get(name, b"b"), *(pb.Read(entity=name, scan=scan) for scan in scans)]
    for _ in range(12):
        writes = [random_write(rng, name, model) for _ in range(rng.randrange(1, 7))]
        expected = sorted(model.items())
        results = us.read(*reads, writes=writes)
        while not eu.commit(commit_of(results, *writes)).committed:  # It has met the previous one.
            results = us.read(*reads, writes=writes)
        assert [[(pair.key, pair.value) for pair in result.pairs] for result in results[:4]] == [
            [pair for pair in expected if pair[0] == b"b"],
            expected[:2],
            expected[::-1][:2],
            expected,
        ], writes
        assert (results[4].count, stored(db, name)) == (len(model), model), writes


def test_a_function_sees_and_commits_its_writes_in_order(db: Client, name: str) -> None:
    def change(tx: Transaction, writes: list[pb.Write]) -> object:
        scope: Any = scope_of(tx, name)
        scope.get("b")
        for write in writes:
            if write.destroy:
                scope.destroy()
            elif write.HasField("delete_range"):
                scope.delete_range(start=write.delete_range.start, end=write.delete_range.end)
            elif write.HasField("put"):
                scope.put(write.put.key, write.put.value)
            else:
                scope.add(write.add.key) if write.HasField("add") else scope.delete(write.delete.key)
        return scope.get_many(["a", "b", "q"]), scope.scan(end="r"), scope.count(end="r")

    rng, model = random.Random(2), dict[bytes, bytes]()
    for _ in range(12):
        writes = [random_write(rng, name, model) for _ in range(rng.randrange(1, 7))]
        seen = db.transact(functools.partial(change, writes=writes))
        assert seen == ([model.get(key) for key in (b"a", b"b", b"q")], model, len(model)), writes
        assert stored(db, name) == model, writes


def test_an_add_without_a_sum_is_not_shown(db: Client, us: Host, name: str) -> None:
    for value, reason in (b"text", "NOT_A_NUMBER"), (b"%d" % (2**63 - 1), "OVERFLOW"):
        keys_of(db, name).put("a", value)
        for read in get(name, b"a"), pb.Read(entity=name, scan=pb.ScanRequest(prefix=b"a")):
            assert reason_of(us.read, read, writes=[add(name, b"a")]) == reason
        assert reason_of(us.commit, commit_of([], put(name, b"z"), add(name, b"a"))) == reason
        assert stored(db, name) == {b"a": value}


def test_a_deleted_append_has_no_key(db: Client, us: Host, eu: Host, name: str) -> None:
    deletion = pb.Write(entity=name, delete_range=pb.DeleteRangeRequest(prefix=b"a/"))
    request = commit_of([], append(name, b"a/"), append(name, b"z/"), deletion, append(name, b"a/"))
    dropped, *kept = us.commit(request).appended_keys
    assert (dropped, sorted(kept)) == (b"", [*stored(db, name)])
    assert eu.commit(request).appended_keys == [dropped, *kept]


def test_an_absent_entity_is_read_and_created(db: Client, us: Host, eu: Host) -> None:
    ann = new_entity()
    reads = get(ann, b"a"), pb.Read(entity=ann, scan=pb.ScanRequest())
    first, second = us.read(*reads), eu.read(*reads)
    assert not any(result.pairs for result in first + second)
    assert eu.commit(commit_of(first)).committed
    assert entity(db, ann).locate() is None
    assert eu.commit(commit_of(second, put(ann, b"b"))).committed
    assert not us.commit(commit_of(first[:1], put(ann, b"c"))).committed
    location = entity(db, ann).locate()
    assert (location and location.region, stored(db, ann)) == ("eu", {b"b": b""})


@pytest.mark.parametrize("change", ["move", "destroy"])
def test_a_proof_ends_with_its_entitys_place(db: Client, us: Host, eu: Host, change: str) -> None:
    ann = new_entity()
    entity(db, ann).put("a", "1")
    before = us.read(get(ann, b"absent"))
    entity(db, ann).move_to("eu") if change == "move" else entity(db, ann).destroy()
    after = us.read(get(ann, b"a"))
    assert [pair.value for pair in after[0].pairs] == [b"1"] * (change == "move")
    failed = eu.commit(commit_of(before + after, put(ann, b"lost")))
    assert (failed.committed, failed.stale[:1]) == (False, [0])
    assert eu.commit(commit_of(us.read(get(ann, b"a")), put(ann, b"b"), ticket=failed.ticket)).committed
    assert [*stored(db, ann)] == [b"a"] * (change == "move") + [b"b"]


@pytest.mark.parametrize("appends", [False, True])
@pytest.mark.parametrize("reads", [False, True])
@pytest.mark.parametrize("moved", [None, 0, 1])
def test_a_repeated_commit_returns_its_first_outcome(
    db: Client, us: Host, eu: Host, moved: int | None, reads: bool, appends: bool
) -> None:
    names = [new_entity(), new_entity(), ""]
    entity(db, names[0]).create()
    writes = [add(name, b"n") for name in names]
    writes += [append(name, prefix) for name in names for prefix in (b"a/", b"z/", b"a/") if appends]
    request = commit_of(us.read(*(get(name, b"n") for name in names)) if reads else [], *writes)
    first = us.commit(request)
    if moved is not None:
        entity(db, names[moved]).move_to("eu")
    assert first.committed
    assert eu.commit(request) == us.commit(request) == first
    for index, name in enumerate(names):
        appended = dict.fromkeys(first.appended_keys[3 * index : 3 * index + 3], b"")
        assert (len(appended), stored(db, name)) == (3 * appends, {b"n": b"1", **appended})


@pytest.mark.parametrize("write", [add, append])
@pytest.mark.parametrize("anchor", ["plain", "absent", "entity", "moved"])
def test_a_failed_commit_stays_failed(
    db: Client, us: Host, eu: Host, anchor: str, write: Callable[[str, bytes], pb.Write]
) -> None:
    """The lock is lost, since its token is yet to come. So only the request id can keep the repeat out."""
    name = "" if anchor == "plain" else new_entity()
    if anchor in ("entity", "moved"):
        entity(db, name).create()
    lease = db.grant(TIMEOUT_S, prefix="lock")
    token = db.put("lock-", "") + 20
    request = commit_of([], write(name, b"z"), locks=[pb.HeldLock(name=b"lock", token=token)])
    assert reason_of(us.commit, request) == "LOCK_LOST"
    while db.put("lock-", "") < token - 1:
        pass
    assert db.put("lock", "", lease=lease) == token
    if anchor == "moved":
        entity(db, name).move_to("eu")
    assert not eu.commit(request).committed
    assert keys_of(db, name).count("z") == 0
    request.request_id = uuid.uuid4().hex
    assert eu.commit(request).committed
    db.revoke(lease)


def test_a_conflict_names_the_stale_proofs_and_is_repeated(db: Client, us: Host, eu: Host, name: str) -> None:
    keys_of(db, name).put("b", "")
    scan = pb.Read(entity=name, scan=pb.ScanRequest(prefix=b"y"))
    results = us.read(get(name, b"a"), get(name, b"b"), scan, get(name, b"z"))
    for key in "a", "y1":
        keys_of(db, name).put(key, "")
    for request in commit_of(results), commit_of(results, add(name, b"n"), append(name, b"z/")):
        for host in us, eu:
            failed = host.commit(request)
            assert (failed.committed, [*failed.stale], [*failed.appended_keys]) == (False, [0, 2], [])
    assert [*stored(db, name)] == [b"a", b"b", b"y1"]


@pytest.mark.parametrize("loss", ["release", "data"])
def test_a_commit_requires_its_locks(db: Client, other: Client, us: Host, eu: Host, loss: str) -> None:
    token = us.stub.Lock(pb.LockRequest(name=b"lock", ttl_ms=3_600_000), timeout=TIMEOUT_S).token
    locks = [pb.HeldLock(name=b"lock", token=token)]
    request = commit_of([], add("", b"z"), locks=locks)
    assert eu.commit(request).committed
    assert eu.commit(commit_of([], locks=locks)).committed
    db.delete("lock") if loss == "release" else db.put("lock", "data")
    assert us.commit(request).committed
    for writes in [], [add("", b"z")]:
        assert reason_of(eu.commit, commit_of([], *writes, locks=locks)) == "LOCK_LOST"
    assert reason_of(eu.commit, commit_of([], locks=[pb.HeldLock(name=b"lock")])) == "INVALID"
    assert db.add("z", 0) == 1


def test_a_failed_commit_does_not_wait_for_its_own_place(db: Client, us: Host) -> None:
    def seconds_of_second_failure() -> float:
        """The first failure queues for the absent entity's marker, and the second is recorded there."""
        creation = put(new_entity(), b"k")
        ticket = us.commit(commit_of(stale, creation)).ticket
        ticket = us.stub.Read(pb.ReadRequest(ticket=ticket), timeout=TIMEOUT_S).ticket
        began = time.monotonic()
        assert not us.commit(commit_of(stale, creation, ticket=ticket)).committed
        return time.monotonic() - began

    stale = us.read(get("", b"a"))
    db.put("a", "")
    # A place lasts for 2 s. On a busy machine, some tries are slow anyway.
    assert any(seconds_of_second_failure() < 1 for _ in range(8))


def test_a_retry_with_other_keys_releases_the_earlier_ones(db: Client, us: Host) -> None:
    def seconds_of_a_put() -> float:
        ticket = us.commit(commit_of(stale[b"a"], put("", b"a"))).ticket
        ticket = us.stub.Read(pb.ReadRequest(ticket=ticket), timeout=TIMEOUT_S).ticket
        assert not us.commit(commit_of(stale[b"z"], put("", b"z"), ticket=ticket)).committed
        began = time.monotonic()
        db.transact(lambda tx: tx.put("a", ""))
        return time.monotonic() - began

    stale = {key: us.read(get("", key)) for key in (b"a", b"z")}
    for key in stale:
        db.put(key, "")
    # Gates last for 1 s. On a busy machine, some tries are slow anyway.
    assert any(seconds_of_a_put() < 0.5 for _ in range(8))


def test_damaged_proofs_and_tickets_are_refused(db: Client, us: Host, name: str) -> None:
    def damaged(intact: bytes, other: bytes) -> list[bytes]:
        places = 0, len(intact) // 2, len(intact) - 1
        flipped = [intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :] for at in places]
        return [*flipped, intact[:-1], intact[:2], intact + b"\0", other]

    results = us.read(get(name, b"a"))
    keys_of(db, name).put("a", "")
    proof, ticket = results[0].proof, us.commit(commit_of(results)).ticket
    for bad in b"", *damaged(proof, ticket):
        assert reason_of(us.commit, commit_of([pb.ReadResult(proof=bad)], put(name, b"z"))) == "INVALID"
    for bad in damaged(ticket, proof):
        assert reason_of(us.read, ticket=bad) == "INVALID"
        assert reason_of(us.commit, commit_of([], put(name, b"z"), ticket=bad)) == "INVALID"
    assert reason_of(us.read, *[get(name, b"a")] * 129) == "INVALID"
    assert [*stored(db, name)] == [b"a"]


def test_a_reader_of_busy_keys_needs_three_attempts_at_most(db: Client, other: Client, name: str) -> None:
    def count(tx: Transaction) -> None:
        for key in "az":
            scope_of(tx, name).add(key)

    def look(tx: Transaction) -> object:
        runs.append(tx)
        first = scope_of(tx, name).get("a")
        other.transact(count)
        return first == scope_of(tx, name).get("z")

    runs: list[object] = []
    other.transact(count)
    with repeating(lambda: other.transact(count)):
        assert db.transact(look)
    assert len(runs) == 3


def test_a_slow_writer_of_a_busy_key_gets_its_turn(db: Client, other: Client, name: str) -> None:
    def debit(tx: Transaction) -> None:
        runs.append(tx)
        scope = scope_of(tx, name)
        balance = int(scope.get("a") or 0)
        time.sleep(0.4)  # Stands for the distance.
        scope.put("a", str(balance - 1_000_000))
        tx.add("z")

    runs: list[object] = []
    credits = [keys_of(other, name).add("a")]
    with repeating(lambda: credits.append(keys_of(other, name).add("a"))):
        db.transact(debit)
    assert (keys_of(db, name).add("a", 0), db.add("z", 0)) == (len(credits) - 1_000_000, 1)
    assert 1 < len(runs) <= 10


@pytest.mark.parametrize("cause", ["change", "move"])
def test_a_stale_token_of_a_busy_key_fails_at_once(db: Client, other: Client, us: Host, cause: str) -> None:
    ann, bob = new_entity(), new_entity()
    request = pb.EntityTxnRequest()
    for name in ann, bob:
        entity(db, name).add("a")
        pair = entity(db, name).get("a")
        assert pair
        request.compare.add(entity=name, unchanged=pb.EntityUnchanged(key=b"a", token=pair.token))
        request.success.add(entity=name, operation=pb.Operation(put=pb.PutRequest(key=b"b")))
    entity(db, bob).move_to("eu") if cause == "move" else entity(db, bob).add("a")
    with repeating(lambda: entity(other, bob).add("a")):
        for _ in range(10):
            request.request_id = uuid.uuid4().hex
            assert not us.stub.EntityTxn(request, timeout=TIMEOUT_S / 4).succeeded
    assert entity(db, ann).get("b") is None
