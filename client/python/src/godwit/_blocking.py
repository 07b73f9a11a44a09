"""The blocking client. It runs the asyncio client in background threads, which also renew locks and
update caches. Transaction functions run in the caller's thread."""

import copy
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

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
    Location,
    ReadMode,
    scan_request,
)
from ._watch import AsyncWatch

P = ParamSpec("P")
T = TypeVar("T")


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    """The blocking form of a method of `self._async`, with its signature and docstring."""

    @functools.wraps(method)
    def blocking(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return call(method(self._async, *args, **kwargs))

    # Mocks would follow `__wrapped__`, and take this for a coroutine function.
    vars(blocking)["__signature__"] = inspect.signature(vars(blocking).pop("__wrapped__"))
    return blocking


class Scope:
    """The blocking form of `AsyncScope`."""

    def __init__(self, tx: AsyncScope) -> None:
        self._async = tx
        self.put = tx.put
        self.add = tx.add
        self.append = tx.append
        self.delete = tx.delete
        self.delete_range = tx.delete_range

    get = _blocking(AsyncScope.get)
    scan = _blocking(AsyncScope.scan)
    count = _blocking(AsyncScope.count)

    def get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        # A generator must run in the caller's thread, where it may make blocking calls.
        return call(self._async.get_many(listed(keys)))


class EntityScope(Scope):
    """The blocking form of `AsyncEntityScope`."""

    def __init__(self, tx: AsyncEntityScope) -> None:
        super().__init__(tx)
        self.destroy = tx.destroy


class Transaction(Scope):
    """The blocking form of `AsyncTransaction`."""

    _async: AsyncTransaction

    def entity(self, collection: str, id: str, *, passive: bool = False) -> EntityScope:
        return EntityScope(self._async.entity(collection, id, passive=passive))

    def get_many(self, keys: Iterable[str | bytes | tuple[Scope, str | bytes]]) -> list[bytes | None]:
        return call(self._async.get_many([_unwrapped(key) for key in listed(keys)]))

    def require(self, lock: Lock) -> None:
        call(self._async.require(lock))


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
        run(self._stream.add(name, entity._async, prefix, resume_token=resume_token))

    def remove(self, name: Hashable) -> None:
        run(self._stream.remove(name))


class Entity:
    """The blocking form of `AsyncEntity`."""

    def __init__(self, entity: AsyncEntity) -> None:
        self._async = entity
        self.name = entity.name

    get = _blocking(AsyncEntity.get)
    put = _blocking(AsyncEntity.put)
    add = _blocking(AsyncEntity.add)
    append = _blocking(AsyncEntity.append)
    delete = _blocking(AsyncEntity.delete)
    delete_range = _blocking(AsyncEntity.delete_range)
    scan_with_token = _blocking(AsyncEntity.scan_with_token)
    count = _blocking(AsyncEntity.count)
    create = _blocking(AsyncEntity.create)
    destroy = _blocking(AsyncEntity.destroy)
    locate = _blocking(AsyncEntity.locate)
    move_to = _blocking(AsyncEntity.move_to)
    pin = _blocking(AsyncEntity.pin)
    unpin = _blocking(AsyncEntity.unpin)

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
        request = self._async._scan_request(prefix, start, end, reverse=reverse, read=read)
        for page in _iterate(pages(self._async._transport, request, limit)):
            yield from page.pairs

    def changes(
        self, prefix: str | bytes = b"", *, resume_token: bytes | None = None
    ) -> AbstractContextManager[Changes]:
        return Block(self._async.changes(prefix, resume_token=resume_token), Changes)

    def watch(self) -> AbstractContextManager[Stream[dict[bytes, bytes]]]:
        return Block(self._async.watch(), Stream)


class Collection:
    """The blocking form of `AsyncCollection`."""

    def __init__(self, collection: AsyncCollection) -> None:
        self._async = collection
        self.name = collection.name

    snapshot = _blocking(AsyncCollection.snapshot)

    def scan(
        self, start: str = "", limit: int | None = None, snapshot: bytes | None = None
    ) -> Iterator[CollectionPair]:
        transport = self._async._transport
        for page in _iterate(collection_pages(transport, self.name, start, limit, snapshot)):
            yield from page

    def watch(
        self, snapshot: bytes | None = None, resume_token: bytes | None = None
    ) -> AbstractContextManager[CollectionWatch]:
        return Block(self._async.watch(snapshot=snapshot, resume_token=resume_token), CollectionWatch)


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
        self._async = AsyncClient(
            endpoints, credentials=credentials, timeout=timeout, user=user, origin=origin
        )

    def with_user(self, user: str) -> Self:
        client = copy.copy(self)
        client._async = self._async.with_user(user)
        return client

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        run(self._async.close())

    get = _blocking(AsyncClient.get)
    put = _blocking(AsyncClient.put)
    add = _blocking(AsyncClient.add)
    append = _blocking(AsyncClient.append)
    delete = _blocking(AsyncClient.delete)
    count = _blocking(AsyncClient.count)
    snapshot = _blocking(AsyncClient.snapshot)
    txn = _blocking(AsyncClient.txn)
    grant = _blocking(AsyncClient.grant)
    renew = _blocking(AsyncClient.renew)
    revoke = _blocking(AsyncClient.revoke)
    proclaim = _blocking(AsyncClient.proclaim)
    leader = _blocking(AsyncClient.leader)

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
        for page in _iterate(pages(self._async._transport, request, limit)):
            yield from page.pairs

    def transact(self, function: Callable[[Transaction], T]) -> T:
        attempts = Attempts(self._async)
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

    def watch(
        self,
        key: str | bytes = b"",
        *,
        prefix: str | bytes = b"",
        snapshot: bytes | None = None,
        resume_token: bytes | None = None,
    ) -> AbstractContextManager[Watch]:
        watch = self._async.watch(key, prefix=prefix, snapshot=snapshot, resume_token=resume_token)
        return Block(watch, Watch)

    def cache(self, prefix: str | bytes) -> AbstractContextManager[Cache]:
        return Block(self._async.cache(prefix), lambda cache: cache)

    def lock(
        self,
        key: str | bytes,
        *,
        value: str | bytes = b"",
        ttl: float = DEFAULT_TTL_S,
        wait: float | None = None,
    ) -> AbstractContextManager[Lock]:
        return Block(self._async.lock(key, value=value, ttl=ttl, wait=wait), lambda lock: lock)

    def observe(self, key: str | bytes) -> AbstractContextManager[Stream[Leader | None]]:
        return Block(self._async.observe(key), Stream)

    def entity(self, collection: str, id: str, *, passive: bool = False) -> Entity:
        return Entity(self._async.entity(collection, id, passive=passive))

    def change_group(self) -> AbstractContextManager[ChangeGroup]:
        return Block(self._async.change_group(), ChangeGroup)

    def collection(self, name: str) -> Collection:
        return Collection(self._async.collection(name))

    def entities(self, collection: str, *, start: str = "") -> Iterator[Location]:
        for page in _iterate(location_pages(self._async._transport, collection, start)):
            yield from page


def _unwrapped(key: str | bytes | tuple[Scope, str | bytes]) -> str | bytes | tuple[AsyncScope, str | bytes]:
    if not isinstance(key, tuple):
        return key
    scope, own = key
    # `AsyncTransaction.get_many` rejects anything else.
    return scope._async if isinstance(scope, Scope) else scope, own


def _iterate(items: AsyncIterator[T]) -> Iterator[T]:
    async def take() -> T | None:
        return await anext(items, None)

    while (item := call(take())) is not None:
        yield item
