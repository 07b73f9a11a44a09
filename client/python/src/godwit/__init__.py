"""Godwit's Python client: `Client` blocks, and `AsyncClient` is for asyncio. Durations are in seconds."""

from ._blocking import (
    ChangeGroup,
    Changes,
    Client,
    Collection,
    CollectionWatch,
    Entity,
    EntityScope,
    Scope,
    Stream,
    Transaction,
    Watch,
)
from ._cache import Cache
from ._changes import AsyncChangeGroup, AsyncChanges
from ._client import AsyncClient
from ._collection import AsyncCollection, AsyncCollectionWatch
from ._credentials import Credentials
from ._entity import AsyncEntity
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
    UnknownOutcomeError,
    UnsupportedError,
    UsageError,
)
from ._held import Lock
from ._stream import AsyncStream
from ._transaction import AsyncEntityScope, AsyncScope, AsyncTransaction, PendingKey
from ._types import (
    Batch,
    CollectionEvent,
    CollectionPair,
    Event,
    Gap,
    KeyValue,
    Leader,
    Lease,
    Location,
    ReadMode,
    Stale,
)
from ._watch import AsyncWatch

__all__ = [
    "AccessError",
    "AsyncChangeGroup",
    "AsyncChanges",
    "AsyncClient",
    "AsyncCollection",
    "AsyncCollectionWatch",
    "AsyncEntity",
    "AsyncEntityScope",
    "AsyncScope",
    "AsyncStream",
    "AsyncTransaction",
    "AsyncWatch",
    "Batch",
    "Cache",
    "ChangeGroup",
    "Changes",
    "Client",
    "ClosedError",
    "Collection",
    "CollectionEvent",
    "CollectionPair",
    "CollectionWatch",
    "ConflictError",
    "Credentials",
    "Entity",
    "EntityScope",
    "Event",
    "Gap",
    "GodwitError",
    "InvalidError",
    "KeyValue",
    "Leader",
    "Lease",
    "LeaseExpiredError",
    "Location",
    "Lock",
    "LockLostError",
    "OutOfRangeError",
    "PendingKey",
    "PreconditionError",
    "ReadMode",
    "Scope",
    "Stale",
    "Stream",
    "Transaction",
    "UnavailableError",
    "UnknownOutcomeError",
    "UnsupportedError",
    "UsageError",
    "Watch",
]
