"""The values that calls take and return."""

import math
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Literal

from ._errors import GodwitError, InvalidError
from .store.v1 import store_pb2 as pb


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A version of a key. Revisions are comparable only for the same key. `lease` is an id, or 0."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int
    expires_at: float | None = None
    """The planned Unix time, if the key has a TTL."""
    token: bytes = b""
    """In an entity, it replaces the revisions and the version, which are 0."""


@dataclass(frozen=True, slots=True)
class Event:
    """A change of a key. `pair` is None for a deletion. In an entity, `revision` is 0."""

    key: bytes
    revision: int
    pair: KeyValue | None


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes of an entity, of whole transactions. There are none if only the token advances."""

    reset: bool
    """Changes were missed, so scan again. The following batches have all that a new scan lacks."""
    events: list[Event]
    resume_token: bytes
    error: GodwitError | None = None
    """Only in a group, which does not raise the errors of its watches."""


@dataclass(frozen=True, slots=True)
class Stale:
    """The read mode in which a near replica answers with a state that is at most `seconds` old."""

    seconds: float = 5.0


ReadMode = Literal["index", "lease", "follower"] | Stale


@dataclass(frozen=True, slots=True)
class Lease:
    """Identifies a lease, to any client."""

    id: int
    prefix: bytes


@dataclass(frozen=True, slots=True)
class Leader:
    """The holder of a lock."""

    token: int
    value: bytes


@dataclass(frozen=True, slots=True)
class Location:
    """Where an entity is."""

    id: str
    region: str
    pinned: bool


@dataclass(frozen=True, slots=True)
class CollectionPair:
    """A key of the entity `id`."""

    id: str
    pair: KeyValue


@dataclass(frozen=True, slots=True)
class CollectionEvent:
    """A change of a key of the entity `id`. `pair` is None for a deletion."""

    id: str
    key: bytes
    pair: KeyValue | None


@dataclass(frozen=True, slots=True)
class Gap:
    """Unavailable entities with ids from `start` up to `end`, which is empty if there is no bound.

    `slot` is None for the directory, without which entities wait once they are created, moved or destroyed.
    """

    slot: int | None
    region: str
    start: bytes
    end: bytes


def encode(text: str | bytes) -> bytes:
    if isinstance(text, bytes):
        return text
    # protobuf would take None for an empty value, or for the prefix of all keys.
    if not isinstance(text, str):
        raise TypeError(f"keys and values must be str or bytes, not {type(text).__name__}")
    return text.encode()


def ttl_ms(ttl: float | None) -> int:
    if ttl is None:
        return 0
    if not 0 < ttl < math.inf:  # A host takes 0 for no TTL.
        raise ValueError(f"ttl must be a positive number of seconds, not {ttl}")
    return math.ceil(ttl * 1_000)


def snapshot_token(snapshot: bytes | None) -> bytes:
    if snapshot is not None and not snapshot:  # A host takes an empty token for no snapshot.
        raise ValueError("snapshot is not a token that `snapshot()` returned")
    return snapshot or b""


def read_options(read: ReadMode | None) -> pb.ReadOptions | None:
    if read is None:
        return None
    if isinstance(read, Stale):
        if not 0 <= read.seconds * 1_000 < 2**32:
            raise ValueError(f"the staleness must be from 0 seconds to 49 days, not {read.seconds}")
        return pb.ReadOptions(mode=pb.ReadOptions.STALE, max_staleness_ms=int(read.seconds * 1_000))
    if read not in ("index", "lease", "follower"):
        raise ValueError(f'read must be "index", "lease", "follower" or Stale(seconds), not {read!r}')
    return pb.ReadOptions(mode=getattr(pb.ReadOptions, read.upper()))


class _Draft:
    """A `KeyValue` that is not frozen yet."""

    __slots__ = KeyValue.__slots__


def decode_pair(pair: pb.KeyValue) -> KeyValue:
    """Avoids the constructor, which calls `object.__setattr__` for each field and doubles a scan's cost."""
    draft: Any = _Draft()
    draft.key = pair.key
    draft.value = pair.value
    draft.create_revision = pair.create_revision
    draft.mod_revision = pair.mod_revision
    draft.version = pair.version
    draft.lease = pair.lease
    draft.expires_at = pair.expires_at_ms / 1_000 or None
    draft.token = pair.token
    draft.__class__ = KeyValue
    return draft  # type: ignore[no-any-return]


def decode_leader(response: pb.LeaderResponse) -> Leader | None:
    return Leader(response.leader.token, response.leader.value) if response.HasField("leader") else None


def decode_location(location: pb.EntityLocation) -> Location:
    return Location(location.id, location.region, location.pinned)


def decode_event(event: pb.Event) -> Event:
    if event.type != pb.Event.PUT:
        return Event(event.pair.key, event.pair.mod_revision, None)
    pair = decode_pair(event.pair)
    return Event(pair.key, pair.mod_revision, pair)


def decode_gap(gap: pb.CollectionGap) -> Gap:
    return Gap(gap.slot if gap.HasField("slot") else None, gap.region, gap.start, gap.end)


def decode_collection_event(event: pb.CollectionEvent) -> CollectionEvent:
    pair = decode_pair(event.pair) if event.type == pb.Event.PUT else None
    return CollectionEvent(event.id, event.pair.key, pair)


def key_range(prefix: str | bytes, start: str | bytes, end: str | bytes) -> pb.DeleteRangeRequest:
    keys = pb.DeleteRangeRequest(prefix=encode(prefix), start=encode(start), end=encode(end))
    if keys.end and keys.start > keys.end:
        raise InvalidError("start is after end: the lower bound comes first")
    return keys


class NoEnd(Enum):
    """The default of a deletion's `end`. It is not `b""`, which a missing value can be too."""

    OMITTED = auto()


def range_to_delete(
    prefix: str | bytes, start: str | bytes, end: str | bytes | NoEnd
) -> pb.DeleteRangeRequest:
    keys = key_range(prefix, start, b"" if isinstance(end, NoEnd) else end)
    if not (keys.end or isinstance(end, NoEnd)):
        raise InvalidError("the end of delete_range is empty; to delete without one, leave it out")
    return keys


def selects(keys: pb.DeleteRangeRequest | pb.ScanRequest, key: bytes) -> bool:
    return key.startswith(keys.prefix) and keys.start <= key and (not keys.end or key < keys.end)


def put_request(
    key: str | bytes, value: str | bytes, ttl: float | None, lease: Lease | None
) -> pb.PutRequest:
    return pb.PutRequest(
        key=encode(key), value=encode(value), ttl_ms=ttl_ms(ttl), lease=lease.id if lease else 0
    )


def scan_request(
    prefix: str | bytes,
    start: str | bytes,
    end: str | bytes,
    *,
    reverse: bool = False,
    snapshot: bytes | None = None,
    read: ReadMode | None = None,
) -> pb.ScanRequest:
    return pb.ScanRequest(
        prefix=encode(prefix),
        start=encode(start),
        end=encode(end),
        reverse=reverse,
        snapshot=snapshot_token(snapshot),
        read=read_options(read),
    )
