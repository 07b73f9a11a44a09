"""What a client knows of the locks that it holds. Any answer can show a loss, and a loss is final."""

import math
import time
from collections.abc import Callable

from ._types import KeyValue


class Lock:
    """An acquired lock. `token` is greater than that of every earlier holder of `key`."""

    def __init__(self, key: bytes, token: int) -> None:
        self.key = key
        self.token = token
        self._held_until = -math.inf
        self._is_lost = False
        # The thread or task that entered its block. Weak, so that an abandoned task ends the block.
        self._owner: Callable[[], object] = lambda: None

    @property
    def held(self) -> bool:
        """Whether the last confirmed renewal is still valid, and no answer has shown a loss.

        A pause can outdate the answer at once.
        """
        return not self._is_lost and time.monotonic() < self._held_until

    def _note_holder(self, token: int | None) -> None:
        """Takes the holder, if any, at an instant after the acquisition. A stale read is no such answer."""
        if token != self.token:
            self._is_lost = True


def token_of(pair: KeyValue | None) -> int | None:
    """The holder that a lock's key shows. Ordinary data keeps its create revision, but not its lease."""
    return pair.create_revision if pair and pair.lease else None


class HeldLocks:
    """The locks of one client whose blocks have not ended."""

    def __init__(self) -> None:
        self._by_key: dict[bytes, Lock] = {}

    def __bool__(self) -> bool:
        return bool(self._by_key)

    def find(self, key: bytes) -> Lock | None:
        """Call it before a request, whose answer says nothing about a lock that is acquired meanwhile."""
        return self._by_key.get(key)

    def add(self, lock: Lock) -> None:
        """Of two holders of a key, the earlier has lost it."""
        *earlier, latest = sorted({lock, self._by_key.get(lock.key, lock)}, key=lambda each: each.token)
        for each in earlier:
            each._note_holder(latest.token)
        self._by_key[lock.key] = latest

    def discard(self, lock: Lock) -> None:
        if self._by_key.get(lock.key) is lock:
            del self._by_key[lock.key]
