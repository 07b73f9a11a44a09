"""Watches of a prefix, an entity and a collection, through cuts, silence and compaction."""

from base64 import b64decode
from collections.abc import Callable

from checks import expect, within
from drivers import Driver, Json
from proxy import Proxy
from stage import COLLECTION, Place, Stage

Change = tuple[bytes, bytes | None]

# Each fills most of a response, and together they exceed the usual buffers of a connection.
LARGE_VALUES = 14
LARGE_BYTES = 700_000


class Reader:
    """An application that reads a watch. It ignores the keys of other scenarios, which a collection has."""

    def __init__(self, stage: Stage, driver: Driver, **fields: object) -> None:
        self.watch = driver.send("watch", **fields)
        self.changes: list[Change] = []
        self.copy: dict[bytes, bytes] = {}
        self.resets = 0
        self.is_copying = False
        self.token: str | None = None
        self._prefix = stage.prefix
        self._is_from_start = "fromStart" in fields

    async def read_until(self, what: str, condition: Callable[[], object]) -> None:
        async def read() -> None:
            while not condition():
                if "changes" in (batch := await self.watch.event(what)):
                    self._apply(batch)

        await within(what, read())

    async def open(self) -> None:
        await self.read_until("a token", lambda: self.token)

    async def expect_changes(self, expected: list[Change]) -> None:
        await self.read_until("the changes", lambda: expected[-1] in self.changes)
        expect("the list of changes", self.changes, expected)

    async def expect_copy(self, resets: int, expected: dict[bytes, bytes]) -> None:
        await self.read_until("a new copy", lambda: self.resets >= resets and not self.is_copying)
        expect("the copy", self.copy, expected)

    def _apply(self, batch: Json) -> None:
        if batch["reset"]:
            self.copy, self.resets, self.is_copying = {}, self.resets + 1, self._is_from_start
        self.is_copying &= not batch["synced"]
        if self.is_copying:
            expect("the token of half a copy", batch["resume"], None)
        self.token = batch["resume"]
        for change in batch["changes"]:
            if (key := b64decode(change["key"])).startswith(self._prefix):
                value = None if change["value"] is None else b64decode(change["value"])
                self.changes.append((key, value))
                if value is None:
                    self.copy.pop(key, None)
                else:
                    self.copy[key] = value


async def feeds_resume_exactly(stage: Stage) -> None:
    proxy = await stage.proxy()
    driver, successor, key = await stage.driver(proxy), await stage.driver(), stage.key("\0é")
    for place, feed in _feeds(stage):
        reader = Reader(stage, driver, **feed)
        await reader.open()
        written: list[Change] = []
        # The cuts fall before a response, and within one.
        for after_bytes in (0, 40, 700):
            proxy.replies.freeze(after_bytes)
            written += await _write(
                place, key, b"", None, *(b"%d" % (after_bytes + it) * 999 for it in (1, 2))
            )
            await within("a response at the proxy", proxy.replies.is_holding.wait())
            proxy.cut()
            await reader.expect_changes(written)
        await driver.call("cancel", target=reader.watch.id)
        expect("the reason of the end", (await reader.watch.error())["reason"], "CANCELLED")

        missed = await _write(place, key, b"missed", None)
        resumed = Reader(stage, successor, resume=reader.token, **feed)
        await resumed.expect_changes(missed + await _write(place, key, b"last"))
        await successor.call("cancel", target=resumed.watch.id)


async def a_frozen_stream_is_noticed(stage: Stage) -> None:
    first, second = await stage.proxy(), await stage.proxy()
    driver, key = await stage.driver(first, second), stage.key("k")
    readers = [Reader(stage, driver, **feed) for _, feed in _feeds(stage)]
    for reader in readers:
        await reader.open()
    first.replies.freeze()
    for place in stage.places:
        await _write(place, key, b"1", b"2")
    for reader in readers:
        await reader.expect_changes([(key, b"1"), (key, b"2")])


async def feeds_reset_after_compaction(stage: Stage) -> None:
    proxy = await stage.proxy()
    driver, old, new = await stage.driver(proxy), stage.key("old"), stage.key("new")
    for place in stage.places:
        await place.witness.put(old, "1")
    followers = [Reader(stage, driver, fromStart=True, **feed) for _, feed in _feeds(stage)]
    of_prefix, of_entity, of_collection = watchers = [Reader(stage, driver, **it) for _, it in _feeds(stage)]
    for follower, watcher in zip(followers, watchers, strict=True):
        await follower.expect_copy(1, {old: b"1"})
        await watcher.open()

    proxy.go_down()
    for place in stage.places:
        await place.witness.delete(old)
        await _write(place, new, b"1", b"2")
    await stage.compact()
    proxy.come_up()

    for follower in followers:
        await follower.expect_copy(2, {new: b"2"})
    await of_entity.read_until("the entity's reset", lambda: of_entity.resets)
    for watcher in (of_prefix, of_collection):
        expect("the reason of a compacted watch", (await watcher.watch.error())["reason"], "COMPACTED")


async def a_copy_begins_again_after_compaction(stage: Stage) -> None:
    pairs = {stage.key(f"{number:02}"): bytes([number]) * LARGE_BYTES for number in range(LARGE_VALUES)}
    for key, value in pairs.items():
        await stage.witness.put(key, value)

    async def begin_copy() -> tuple[Proxy, Reader]:
        proxy = await stage.proxy()
        proxy.replies.freeze(3 * LARGE_BYTES)
        follower = Reader(stage, await stage.driver(proxy), prefix=stage.prefix, fromStart=True)
        await within("a part of the copy", proxy.replies.is_holding.wait())
        await follower.read_until("the first reset", lambda: follower.resets)
        return proxy, follower

    (broken_proxy, broken), (slow_proxy, slow) = await begin_copy(), await begin_copy()
    # The first key has been sent, and the last has not.
    first, *_, last = pairs
    del pairs[first]
    pairs[last] = b"changed"
    await stage.witness.delete(first)
    await stage.witness.put(last, pairs[last])
    await stage.compact()

    broken_proxy.cut()
    await broken.expect_copy(2, pairs)
    # On an unbroken stream the host resets, unless the rest of the copy has fitted into the sockets' buffers.
    slow_proxy.replies.thaw()
    await slow.read_until("the changes", lambda: slow.copy.get(last) == pairs[last] and not slow.is_copying)
    await slow.expect_copy(1, pairs)


def _feeds(stage: Stage) -> list[tuple[Place, Json]]:
    """The fields of each kind of watch, with a place that it shows."""
    by_prefix = [(place, {"prefix": stage.prefix, **place.fields}) for place in stage.places]
    return [*by_prefix, (stage.entity, {"collection": COLLECTION})]


async def _write(place: Place, key: bytes, *values: bytes | None) -> list[Change]:
    for value in values:
        await (place.witness.delete(key) if value is None else place.witness.put(key, value))
    return [(key, value) for value in values]
