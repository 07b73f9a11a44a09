"""The blocking client. It runs the asyncio client in background threads, which also renew locks and
update caches. Transaction functions run in the caller's thread."""

import copy
import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Generic, ParamSpec, Self, TypeVar

from ._attempts import Attempts
from ._background import Block, call, run
from ._cache import Cache
from ._changes import AsyncChangeGroup, AsyncChanges
from ._client import AsyncClient
from ._collection import AsyncCollection, AsyncCollectionWatch
from ._credentials import Credentials
from ._entity import AsyncEntity
from ._held import Lock
from ._lock import DEFAULT_TTL_S
from ._paging import collection_pages, location_pages, pages
from ._transaction import AsyncEntityScope, AsyncScope, AsyncTransaction, listed
from ._transport import DEFAULT_TIMEOUT_S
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
    scan_request,
)
from ._watch import AsyncWatch
from .store.v1 import store_pb2 as pb

P = ParamSpec("P")
T = TypeVar("T")


class Scope:
    """The blocking form of `AsyncScope`."""

    def __init__(self, tx: AsyncScope) -> None:
        self._tx = tx
        self.put = tx.put
        self.add = tx.add
        self.append = tx.append
        self.delete = tx.delete
        self.delete_range = tx.delete_range

    def get(self, key: str | bytes) -> bytes | None:
        return call(self._tx.get(key))

    def get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        # A generator must run in the caller's thread, where it may make blocking calls.
        return call(self._tx.get_many(listed(keys)))

    def scan(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
    ) -> dict[bytes, bytes]:
        return call(self._tx.scan(prefix, start=start, end=end, limit=limit, reverse=reverse))

    def count(self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b"") -> int:
        return call(self._tx.count(prefix, start=start, end=end))


class EntityScope(Scope):
    """The blocking form of `AsyncEntityScope`."""

    def __init__(self, tx: AsyncEntityScope) -> None:
        super().__init__(tx)
        self.destroy = tx.destroy


class Transaction(Scope):
    """The blocking form of `AsyncTransaction`."""

    _tx: AsyncTransaction

    def entity(self, collection: str, id: str, *, passive: bool = False) -> EntityScope:
        return EntityScope(self._tx.entity(collection, id, passive=passive))

    def get_many(self, keys: Iterable[str | bytes | tuple[Scope, str | bytes]]) -> list[bytes | None]:
        return call(self._tx.get_many([_unwrapped(key) for key in listed(keys)]))

    def require(self, lock: Lock) -> None:
        call(self._tx.require(lock))


class Stream(Generic[T]):
    """The blocking form of `AsyncStream`."""

    def __init__(self, stream: AsyncIterator[T]) -> None:
        self._stream = stream

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout: float | None = None) -> T:
        """Waits for an item. A `TimeoutError` ends only this wait. With 0, it takes one that has arrived."""
        try:
            return run(anext(self._stream), timeout)
        except StopAsyncIteration:
            raise StopIteration from None


class Watch(Stream[Event]):
    """The blocking form of `AsyncWatch`."""

    _stream: AsyncWatch

    def next(self, timeout: float | None = None) -> Event:
        """Crosses to the event loop only for the first event of a response."""
        stream = self._stream
        while not stream._closed:
            for event in stream._items:
                return event
            run(stream._fill(), timeout)
        raise StopIteration

    __next__ = next

    @property
    def resume_token(self) -> bytes:
        return self._stream.resume_token


class CollectionWatch(Stream[list[CollectionEvent]]):
    """The blocking form of `AsyncCollectionWatch`."""

    _stream: AsyncCollectionWatch

    @property
    def lacking(self) -> tuple[Gap, ...]:
        return self._stream.lacking

    @property
    def resume_token(self) -> bytes:
        return self._stream.resume_token


class Changes(Stream[Batch]):
    """The blocking form of `AsyncChanges`."""

    _stream: AsyncChanges

    @property
    def resume_token(self) -> bytes:
        return self._stream.resume_token


class ChangeGroup(Stream[tuple[Any, Batch]]):
    """The blocking form of `AsyncChangeGroup`. Other threads may add and remove while one reads."""

    _stream: AsyncChangeGroup

    def add(
        self,
        name: Hashable,
        entity: "Entity",
        prefix: str | bytes = b"",
        *,
        resume_token: bytes | None = None,
    ) -> None:
        run(self._stream.add(name, entity._entity, prefix, resume_token=resume_token))

    def remove(self, name: Hashable) -> None:
        run(self._stream.remove(name))


class Entity:
    """The blocking form of `AsyncEntity`."""

    def __init__(self, entity: AsyncEntity) -> None:
        self._entity = entity
        self.name = entity.name
        self.get = _blocking(entity.get)
        self.put = _blocking(entity.put)
        self.add = _blocking(entity.add)
        self.append = _blocking(entity.append)
        self.delete = _blocking(entity.delete)
        self.delete_range = _blocking(entity.delete_range)
        self.scan_with_token = _blocking(entity.scan_with_token)
        self.count = _blocking(entity.count)
        self.create = _blocking(entity.create)
        self.destroy = _blocking(entity.destroy)
        self.locate = _blocking(entity.locate)
        self.move_to = _blocking(entity.move_to)
        self.pin = _blocking(entity.pin)
        self.unpin = _blocking(entity.unpin)

    def scan(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
        read: ReadMode | None = None,
    ) -> Iterator[KeyValue]:
        request = self._entity._scan_request(prefix, start, end, reverse=reverse, read=read)
        for page in _iterate(pages(self._entity._transport, request, limit)):
            yield from page.pairs

    def changes(
        self, prefix: str | bytes = b"", *, resume_token: bytes | None = None
    ) -> AbstractContextManager[Changes]:
        return Block(self._entity.changes(prefix, resume_token=resume_token), Changes)

    def watch(self) -> AbstractContextManager[Stream[dict[bytes, bytes]]]:
        return Block(self._entity.watch(), Stream)


class Collection:
    """The blocking form of `AsyncCollection`."""

    def __init__(self, collection: AsyncCollection) -> None:
        self._collection = collection
        self.name = collection.name
        self.snapshot = _blocking(collection.snapshot)

    def scan(
        self, start: str = "", limit: int | None = None, snapshot: bytes | None = None
    ) -> Iterator[CollectionPair]:
        transport = self._collection._transport
        for page in _iterate(collection_pages(transport, self.name, start, limit, snapshot)):
            yield from page

    def watch(
        self, snapshot: bytes | None = None, resume_token: bytes | None = None
    ) -> AbstractContextManager[CollectionWatch]:
        return Block(self._collection.watch(snapshot=snapshot, resume_token=resume_token), CollectionWatch)


class Client:
    """The blocking form of `AsyncClient`, which documents the methods. Threads can share it."""

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        credentials: Credentials | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
        user: str = "",
        origin: str = "",
    ) -> None:
        self._client = AsyncClient(
            endpoints, credentials=credentials, timeout=timeout, user=user, origin=origin
        )

    def with_user(self, user: str) -> Self:
        client = copy.copy(self)
        client._client = self._client.with_user(user)
        return client

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        run(self._client.close())

    def get(
        self, key: str | bytes, *, snapshot: bytes | None = None, read: ReadMode | None = None
    ) -> KeyValue | None:
        return call(self._client.get(key, snapshot=snapshot, read=read))

    def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> int:
        return call(self._client.put(key, value, ttl=ttl, lease=lease))

    def add(self, key: str | bytes, delta: int = 1, *, ttl: float | None = None) -> int:
        return call(self._client.add(key, delta, ttl=ttl))

    def append(self, prefix: str | bytes, value: str | bytes, *, ttl: float | None = None) -> bytes:
        return call(self._client.append(prefix, value, ttl=ttl))

    def delete(self, key: str | bytes) -> bool:
        return call(self._client.delete(key))

    def scan(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
        snapshot: bytes | None = None,
        read: ReadMode | None = None,
    ) -> Iterator[KeyValue]:
        request = scan_request(prefix, start, end, reverse=reverse, snapshot=snapshot, read=read)
        for page in _iterate(pages(self._client._transport, request, limit)):
            yield from page.pairs

    def count(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        snapshot: bytes | None = None,
        read: ReadMode | None = None,
    ) -> int:
        return call(self._client.count(prefix, start=start, end=end, snapshot=snapshot, read=read))

    def snapshot(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> bytes:
        return call(self._client.snapshot(prefix, start=start, end=end))

    def transact(self, function: Callable[[Transaction], T]) -> T:
        attempts = Attempts(self._client)
        while True:
            tx = attempts.begin()
            try:
                result = tx._run.call(function, Transaction(tx))
                tx._refuse_unfinished(result)
            except Exception:
                if call(attempts.abort(tx)):
                    raise
            else:
                if call(attempts.commit(tx)):
                    return result

    def txn(self, request: pb.TxnRequest | pb.EntityTxnRequest) -> pb.TxnResponse:
        return call(self._client.txn(request))

    def grant(self, ttl: float, *, prefix: str | bytes) -> Lease:
        return call(self._client.grant(ttl, prefix=prefix))

    def renew(self, lease: Lease) -> None:
        call(self._client.renew(lease))

    def revoke(self, lease: Lease) -> None:
        call(self._client.revoke(lease))

    def watch(
        self,
        key: str | bytes = b"",
        *,
        prefix: str | bytes = b"",
        snapshot: bytes | None = None,
        resume_token: bytes | None = None,
    ) -> AbstractContextManager[Watch]:
        watch = self._client.watch(key, prefix=prefix, snapshot=snapshot, resume_token=resume_token)
        return Block(watch, Watch)

    def cache(self, prefix: str | bytes) -> AbstractContextManager[Cache]:
        return Block(self._client.cache(prefix), lambda cache: cache)

    def lock(
        self,
        key: str | bytes,
        *,
        value: str | bytes = b"",
        ttl: float = DEFAULT_TTL_S,
        wait: float | None = None,
    ) -> AbstractContextManager[Lock]:
        return Block(self._client.lock(key, value=value, ttl=ttl, wait=wait), lambda lock: lock)

    def proclaim(self, lock: Lock, value: str | bytes) -> None:
        call(self._client.proclaim(lock, value))

    def leader(self, key: str | bytes) -> Leader | None:
        return call(self._client.leader(key))

    def observe(self, key: str | bytes) -> AbstractContextManager[Stream[Leader | None]]:
        return Block(self._client.observe(key), Stream)

    def entity(self, collection: str, id: str, *, passive: bool = False) -> Entity:
        return Entity(self._client.entity(collection, id, passive=passive))

    def change_group(self) -> AbstractContextManager[ChangeGroup]:
        return Block(self._client.change_group(), ChangeGroup)

    def collection(self, name: str) -> Collection:
        return Collection(self._client.collection(name))

    def entities(self, collection: str, *, start: str = "") -> Iterator[Location]:
        for page in _iterate(location_pages(self._client._transport, collection, start)):
            yield from page


def _blocking(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    @functools.wraps(method)
    def blocking(*args: P.args, **kwargs: P.kwargs) -> T:
        return call(method(*args, **kwargs))

    return blocking


def _unwrapped(key: str | bytes | tuple[Scope, str | bytes]) -> str | bytes | tuple[AsyncScope, str | bytes]:
    if not isinstance(key, tuple):
        return key
    scope, own = key
    # `AsyncTransaction.get_many` rejects anything else.
    return scope._tx if isinstance(scope, Scope) else scope, own


def _iterate(items: AsyncIterator[T]) -> Iterator[T]:
    async def take() -> T | None:
        return await anext(items, None)

    while (item := call(take())) is not None:
        yield item
