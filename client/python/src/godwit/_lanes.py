"""Request ids. A lane is a series of writes, one at a time, of which a shard keeps only the last id."""

import os

Lane = tuple[str, int]


class Lanes:
    """Hands out request ids. A lane whose write has failed is not given back. Threads can share it."""

    def __init__(self) -> None:
        self._idle: list[Lane] = []
        self._process = os.getpid()

    def take(self) -> tuple[str, Lane]:
        # It also tells apart processes that were restored from one image.
        unique = os.urandom(16).hex()
        if self._process != os.getpid():
            self._idle = []  # First, or another thread could take a lane of the parent.
            self._process = os.getpid()
        try:
            name, number = self._idle.pop()
        except IndexError:
            name, number = unique, 0
        return f"godwit-lane/{name}/{number}/{unique}", (name, number + 1)

    def give_back(self, lane: Lane) -> None:
        self._idle.append(lane)
