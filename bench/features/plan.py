"""What a run measures, how often, and in which order."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

T = TypeVar("T")


class Turn(NamedTuple, Generic[T]):
    contender: T
    size: int
    prefix: bytes
    """No other turn's keys have it."""
    is_warm_up: bool


@dataclass(frozen=True)
class Plan:
    size: int
    """The calls of the cell for puts. All other counts are multiples of it."""
    seed: int
    rounds: int
    only: re.Pattern[str]

    def includes(self, *features: str) -> bool:
        return any(map(self.only.search, features))

    def turns(self, contenders: Sequence[T]) -> Iterator[Turn[T]]:
        """A warm-up at a tenth of the size, and then the rounds. Each reverses the order."""
        for round_ in range(self.rounds + 1):
            size = self.size if round_ else self.size // 10
            for number, contender in enumerate(contenders[:: 1 if round_ % 2 else -1]):
                yield Turn(contender, size, b"r%dt%d/" % (round_, number), is_warm_up=not round_)
