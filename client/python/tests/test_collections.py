"""A collection as a table, the chat that uses it, and random transactions against a model."""

import asyncio
import copy
import random
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

import chat
from godwit import (
    AsyncClient,
    AsyncTransaction,
    Client,
    CollectionEvent,
    CollectionWatch,
    EntityScope,
    InvalidError,
    PreconditionError,
    Scope,
    Transaction,
)
from godwit.testing import DevCluster, dev_cluster
from support import TIMEOUT_S, Proxy, eventually, kill, two_regions

MODELING_PAGE = Path(__file__).parents[3] / "docs/guide/modeling.md"
# Neighbours, and the ends of the key space.
KEYS = [b"\0", b"a", b"a\0", b"a\xff", b"b", b"ba", b"c", b"\xff", b"\xff\xff"]


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    yield from two_regions(tmp_path_factory.mktemp("regions"))


@pytest.fixture
def db(godwit_client: Client) -> Client:
    assert list(godwit_client.entities("users")) == []
    return godwit_client


def read(watch: CollectionWatch, count: int) -> list[tuple[str, bytes, bytes | None]]:
    """The next events. Only their order within an entity is kept."""
    events: list[CollectionEvent] = []
    while len(events) < count:
        batch = watch.next(TIMEOUT_S)
        assert batch
        events += batch
    events.sort(key=lambda event: event.id)
    return [(event.id, event.key, event.pair.value if event.pair else None) for event in events]


def test_a_scan_pages_by_id_and_key_in_a_snapshot(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("godwit._paging.PAGE_PAIRS_MAX", 2)
    users, rows = db.collection("users"), [(id, key) for id in ("a", "a-", "b") for key in (b"x", b"y", b"z")]
    for id, key in rows:
        db.entity("users", id).put(key, id)
    db.entity("users", "a-").move_to("eu")
    snapshot = users.snapshot()
    db.entity("users", "b").move_to("eu")
    db.entity("users", "a").destroy()
    assert [(row.id, row.pair.key) for row in users.scan(snapshot=snapshot)] == rows
    assert [(row.id, row.pair.key) for row in users.scan()] == rows[3:]
    assert [row.pair.value for row in users.scan("a-", limit=5, snapshot=snapshot)] == [b"a-"] * 3 + [
        b"b"
    ] * 2
    assert list(users.scan(limit=0)) == list(users.scan("c")) == []


def test_a_watch_continues_a_snapshot_and_ignores_moves(db: Client) -> None:
    users, ann = db.collection("users"), db.entity("users", "watched")
    ann.add("n")
    snapshot = users.snapshot()
    ann.add("n")
    ann.move_to("eu")
    ann.add("n")
    ann.destroy()
    with users.watch(snapshot=snapshot) as watch:
        assert read(watch, 3) == [("watched", b"n", value) for value in (b"2", b"3", None)]
        with pytest.raises(TimeoutError):
            watch.next(timeout=0.5)
        ann.put("m", "")
        assert read(watch, 1) == [("watched", b"m", b"")]


def test_a_token_resumes_before_and_after_a_read(db: Client, godwit_cluster: DevCluster) -> None:
    ann = db.entity("users", "resumed")
    with db.collection("users").watch() as watch:
        first = watch.resume_token
        ann.add("n")
        assert read(watch, 1) == [("resumed", b"n", b"1")]
    ann.add("n")
    with Client(godwit_cluster.endpoints[1], timeout=TIMEOUT_S) as other:
        for token, values in (first, [b"1", b"2"]), (watch.resume_token, [b"2"]):
            with other.collection("users").watch(resume_token=token) as resumed:
                assert [value for *_, value in read(resumed, len(values))] == values


def test_a_watch_discards_the_fragments_from_a_silent_host(db: Client, proxy: Proxy, proxied: Client) -> None:
    ann = db.entity("users", "fragments")

    def fill(tx: Transaction) -> None:
        for key in "abcd":
            tx.entity("users", "fragments").put(key, bytes(900_000))

    with proxied.collection("users").watch() as watch:
        proxy.reply_bytes = 3_200_000
        db.transact(fill)
        ann.put("e", "")
        assert b"".join(key for _, key, _ in read(watch, 5)) == b"abcde"


def test_bad_arguments_are_refused(db: Client) -> None:
    users = db.collection("users")
    with pytest.raises(PreconditionError, match="no collection"):
        db.collection("user").snapshot()
    with pytest.raises(ValueError, match="limit"):
        next(users.scan(limit=-1))
    with pytest.raises(ValueError, match="snapshot"):
        next(users.scan(snapshot=b""))
    for bad in b"", b"text":
        with pytest.raises((ValueError, InvalidError)), users.watch(resume_token=bad):
            pass
        with pytest.raises(InvalidError), users.watch(snapshot=bad):
            pass
    with pytest.raises(ValueError, match="prefix"):
        db.transact(lambda tx: tx.delete_range())


def test_asyncio(db: Client, godwit_cluster: DevCluster) -> None:
    async def destroy(tx: AsyncTransaction) -> None:
        tx.entity("users", "async", passive=True).destroy()

    async def main() -> None:
        async with AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S) as client:
            users = client.collection("users")
            snapshot = await users.snapshot()
            await client.transact(destroy)
            assert [row.id async for row in users.scan(snapshot=snapshot)] == ["async"]
            async with users.watch(snapshot=snapshot) as watch:
                assert await anext(watch) == [CollectionEvent("async", b"a", None)]

    db.entity("users", "async").put("a", "")
    asyncio.run(main())


def test_the_chat(db: Client, godwit_cluster: DevCluster, capsys: pytest.CaptureFixture[str]) -> None:
    godwit_cluster.run("collection", "create", "teams")
    chat.main(db)
    assert capsys.readouterr().out.splitlines() == [
        "Bob is in Ann's workspace: True",
        "on screen: 1",
        "then: ['Tea?', 'Gladly']",
        "the page before it: True",
        "indexed: True",
        "after closing: [] None",
        "refused: not a member",
    ]
    chat.sign_up(db, "ann@example.org")
    with pytest.raises(ValueError, match="taken"):
        chat.sign_up(db, "ann@example.org")
    with pytest.raises(ValueError, match="no such workspace"):
        chat.sign_up(db, "bob@example.org", "closed")


def test_the_manual_shows_the_chats_code() -> None:
    section = MODELING_PAGE.read_text().partition("## An application on entities")[2]
    blocks = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    assert blocks
    for block in blocks:
        assert block in Path(chat.__file__).read_text()


class Model:
    """What a scope must show. The plain keys lie under `root`, away from the collection."""

    def __init__(self, root: bytes) -> None:
        self.root = root
        self.values: dict[bytes, bytes] = {}
        self.exists = False

    def step(self, scope: Scope, rng: random.Random) -> None:
        key = self.root + rng.choice(KEYS)
        prefix = self.root + rng.choice([b"", b"", *KEYS[1::2]])
        start, end = (rng.choice([b"", self.root + rng.choice(KEYS)]) for _ in range(2))
        if end and start > end:
            start, end = end, start
        selected = [each for each in sorted(self.values) if each.startswith(prefix) and start <= each]
        selected = [each for each in selected if not end or each < end]
        match rng.choice(["put", "put", "add", "add", "delete", "range", "destroy", "get", "scan", "count"]):
            case "put":
                self.values[key], self.exists = b"%d" % rng.randrange(100), True
                scope.put(key, self.values[key])
            case "add":
                self.values[key], self.exists = b"%d" % (int(self.values.get(key, 0)) + 1), True
                scope.add(key)
            case "delete":
                self.values.pop(key, None)
                scope.delete(key)
            case "range":
                self.values = {each: value for each, value in self.values.items() if each not in selected}
                scope.delete_range(prefix, start=start, **({"end": end} if end else {}))
            case "destroy" if isinstance(scope, EntityScope) and rng.random() < 0.4:
                self.values, self.exists = {}, False
                scope.destroy()
            case "get":
                assert scope.get(key) == self.values.get(key)
            case "count":
                assert scope.count(prefix, start=start, end=end) == len(selected)
            case _:
                limit, reverse = rng.choice([None, 0, 1, 2, 3]), rng.random() < 0.5
                found = scope.scan(prefix, start=start, end=end, limit=limit, reverse=reverse)
                expected = sorted(selected, reverse=reverse)[:limit]
                assert list(found.items()) == [(each, self.values[each]) for each in expected]


@pytest.mark.parametrize("seed", range(4))
def test_random_transactions_match_a_model(db: Client, seed: int) -> None:
    def change(number: int, before: list[Model], tx: Transaction) -> list[Model]:
        rng, after = random.Random(f"{seed}/{number}"), copy.deepcopy(before)
        for _ in range(rng.randrange(1, 16)):
            after[0].step(tx, rng)
            after[1].step(tx.entity("users", f"random{seed}"), rng)
        if rng.random() < 0.2:
            raise InterruptedError
        return after

    entity, models = db.entity("users", f"random{seed}"), [Model(b"plain/"), Model(b"")]
    for number in range(40):
        with suppress(InterruptedError):
            models = db.transact(partial(change, number, models))
        stored = [{pair.key: pair.value for pair in scan} for scan in (db.scan("plain/"), entity.scan())]
        assert stored == [model.values for model in models], number
        # A key that is put and deleted again does not create its entity.
        assert models[1].exists or entity.locate() is None, number


def test_a_watch_begins_without_a_lost_region_and_names_it(tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--regions=3", "--hosts=3") as cluster:
        cluster.run("admin", "rules", "set", "--survive=zone")
        cluster.run("admin", "rules", "set", "--replication-factor=1")
        cluster.run("collection", "create", "users")
        eventually(lambda: "ready" in cluster.run("collection", "list"))
        kill(cluster, cluster.endpoints[2])
        with Client(cluster.endpoints[:1], timeout=TIMEOUT_S) as db, db.collection("users").watch() as watch:
            db.entity("users", "ann").put("k", "v")
            assert read(watch, 1) == [("ann", b"k", b"v")]
            assert [(gap.region, gap.start, gap.end) for gap in watch.lacking] == [("ap", b"", b"")]
