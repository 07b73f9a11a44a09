"""What the processes that time a Python client share: their arguments, keys, clock and output."""

import json
import random
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from enum import StrEnum

from apis import EtcdApi, StoreApi, numbered, shuffled
from wires import Grpc

VALUE = b"v" * 100


class Feature(StrEnum):
    GET = "Python get"
    PUT = "Python put"
    TRANSACTION = "Python transaction"
    SCAN = "Python scanned key"
    EVENT = "Python event"


UNITS_PER_SIZE = {
    Feature.GET: 0.3,
    Feature.PUT: 0.3,
    Feature.TRANSACTION: 0.1,
    Feature.SCAN: 10,
    Feature.EVENT: 2,
}


class Worker:
    """The process's arguments are a client's name, an address, a prefix that ends in `/`, and a size."""

    def __init__(self, api: type[StoreApi | EtcdApi]) -> None:
        self.client, self.address, prefix, size = sys.argv[1:]
        self.read, self.written, self.watched = (f"{prefix}{name}/".encode() for name in ("r", "w", "e"))
        self._api, self._size = api, int(size)
        self._micros: dict[Feature, float] = {}
        self._fill(self.read, Feature.SCAN)

    def fill_watched(self) -> None:
        self._fill(self.watched, Feature.EVENT)

    @contextmanager
    def timed(self, feature: Feature, prefix: bytes) -> Iterator[list[bytes]]:
        """Yields a key for each unit. The time of all threads counts."""
        keys = [numbered(prefix, number) for number in range(self._units(feature))]
        began = time.process_time()
        yield keys
        self._micros[feature] = (time.process_time() - began) * 1e6 / len(keys)

    def report(self) -> None:
        print(json.dumps(self._micros))

    def _units(self, feature: Feature) -> int:
        return max(1, int(self._size * UNITS_PER_SIZE[feature]))

    def _fill(self, prefix: bytes, feature: Feature) -> None:
        with closing(Grpc(self.address)) as wire:
            api = self._api(wire, random.Random(0))
            api.fill(shuffled(api.rng, prefix, self._units(feature)))
