"""Godwit's Python client: `Client` blocks, and `AsyncClient` is for asyncio. Durations are in seconds."""

from ._blocking import Client, Stream, Transaction, Watch
from ._cache import Cache
from ._client import AsyncClient
from ._credentials import Credentials
from ._errors import (
    AccessError,
    ClosedError,
    ConflictError,
    GodwitError,
    InvalidError,
    LeaseExpiredError,
    LockLostError,
    OutOfRangeError,
    PreconditionError,
    UnavailableError,
    UnsupportedError,
)
from ._lock import Lock
from ._stream import AsyncStream
from ._transaction import AsyncTransaction
from ._types import Event, KeyValue, Leader, Lease
from ._watch import AsyncWatch

__all__ = [
    "AccessError",
    "AsyncClient",
    "AsyncStream",
    "AsyncTransaction",
    "AsyncWatch",
    "Cache",
    "Client",
    "ClosedError",
    "ConflictError",
    "Credentials",
    "Event",
    "GodwitError",
    "InvalidError",
    "KeyValue",
    "Leader",
    "Lease",
    "LeaseExpiredError",
    "Lock",
    "LockLostError",
    "OutOfRangeError",
    "PreconditionError",
    "Stream",
    "Transaction",
    "UnavailableError",
    "UnsupportedError",
    "Watch",
]
