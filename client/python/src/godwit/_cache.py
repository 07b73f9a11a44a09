"""A copy of a prefix in memory: a snapshot, then its changes from one consistent point to the next."""

import asyncio
import copy
import threading

from ._errors import ClosedError, GodwitError, UnavailableError
from ._transport import Transport
from ._types import Event, KeyValue, encode
from ._watch import ConsistentWatch

RELOAD_DELAY_S = 1


class Cache:
    """Lags, but never holds part of a transaction. If its watch fails, reads raise until it has reloaded."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._state: dict[bytes, KeyValue] | GodwitError = {}
        self._updating = threading.Lock()

    def get(self, key: str | bytes) -> KeyValue | None:
        """Reads from memory. `key` includes the prefix."""
        if not encode(key).startswith(self._prefix):
            raise ValueError(f"{key!r} is outside the cached prefix {self._prefix!r}")
        with self._updating:
            return self._pairs().get(encode(key))

    def copy(self) -> dict[bytes, KeyValue]:
        """All pairs of one instant, by key."""
        with self._updating:
            return self._pairs().copy()

    def _pairs(self) -> dict[bytes, KeyValue]:
        if isinstance(state := self._state, GodwitError):
            raise copy.copy(state)  # The original's traceback would grow with each read.
        return state

    async def _follow(self, transport: Transport, attempted: asyncio.Event) -> None:
        while True:
            try:
                pairs: dict[bytes, KeyValue] = {}
                async with ConsistentWatch(transport, self._prefix) as points:
                    async for events in points:
                        if events is not None:
                            with self._updating:
                                self._state = _apply(pairs, events)
                            attempted.set()
                        elif self._state is pairs:
                            self._state = UnavailableError("the cache missed changes, and is loading again")
                            pairs = {}
            except GodwitError as error:
                self._state = error
            except Exception as error:
                self._state = GodwitError(f"the cache failed: {error!r}")
            attempted.set()
            await asyncio.sleep(RELOAD_DELAY_S)


class Mirror:
    """A cache and the task that updates it, as the `Resource` of a block."""

    def __init__(self, transport: Transport, prefix: bytes) -> None:
        self._transport = transport
        self._cache = Cache(prefix)
        self._following: asyncio.Task[None] | None = None

    async def begin(self) -> Cache:
        attempted = asyncio.Event()
        self._following = asyncio.create_task(self._cache._follow(self._transport, attempted))
        await attempted.wait()
        self._cache._pairs()  # Raises if the first load failed.
        return self._cache

    def loss(self) -> None:
        return None

    def end(self) -> asyncio.Task[None] | None:
        if self._following:
            self._following.cancel()
        self._cache._state = ClosedError("the cache is closed")
        return self._following


def _apply(pairs: dict[bytes, KeyValue], events: list[Event]) -> dict[bytes, KeyValue]:
    for event in events:
        if event.pair:
            pairs[event.key] = event.pair
        else:
            pairs.pop(event.key, None)
    return pairs
