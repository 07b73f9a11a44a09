"""`with` blocks that end, whatever interrupts them.

A cancellation strikes only at an `await`, so a block ends without one, and leaves the rest to a `Cleanup`.

A signal handler's exception can strike before the first line of `__exit__`, where no `try` helps, and its
traceback then keeps the context manager alive. But a `with` statement holds the only reference to the bound
`__exit__`, and drops it however the statement ends. A finalizer on that object ends the block.
"""

import asyncio
import functools
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import AsyncContextDecorator, suppress
from contextvars import ContextVar
from typing import Any, Generic, Protocol, Self, TypeVar, cast

T_co = TypeVar("T_co", covariant=True)
Method = TypeVar("Method", bound=Callable[..., Any])

CLEANUP_WAIT_MAX_S = 5

# Set in the task that enters a block for the blocking client.
entering_thread: ContextVar[threading.Thread | None] = ContextVar("godwit_entering_thread", default=None)


class Resource(Protocol[T_co]):
    """What a block holds."""

    async def begin(self) -> T_co: ...

    def loss(self) -> Exception | None:
        """The error for a block that would otherwise end normally. It is asked for after the end."""

    def end(self) -> asyncio.Task[None] | None:
        """Returns the task that completes the end. Safe to repeat, and wherever `begin` has stopped."""


class Cleanup(asyncio.Task[None]):
    """A task that nothing cancels, not even the end of `asyncio.run`. It must have a deadline."""

    def cancel(self, msg: object = None) -> bool:
        return False


class Guarded:
    """A context manager for one use, whose `__exit__` or `__aexit__` is an `exit_method`."""

    _bound_exit: weakref.ref[Any] | None = None
    _guard: "weakref.finalize[[], object] | None" = None

    def _arm(self, loop: asyncio.AbstractEventLoop, end: Callable[[], object]) -> None:
        """Calls `end` in `loop` if the block is left before `_disarm`. `end` must not refer to `self`."""
        if self._guard:
            raise RuntimeError("a block can be entered only once")
        # Without a `with` statement, as in an `ExitStack`, the block lasts at most as long as `self`.
        held = (self._bound_exit and self._bound_exit()) or self
        self._guard = weakref.finalize(held, functools.partial(call_in, loop, end))
        self._guard.atexit = False

    def _fire(self) -> None:
        """Does not wait for the finalizer."""
        if self._guard:
            self._guard()

    def _disarm(self) -> None:
        """Python would discard a signal's exception that struck in the finalizer."""
        if self._guard:
            self._guard.detach()


def exit_method(method: Method) -> Method:
    """Lets `Guarded` see the object that a `with` statement holds."""

    def bind(block: Guarded) -> Callable[..., Any]:
        # The interpreter would drop a plain bound method before the call.
        bound = functools.partial(method, block)
        block._bound_exit = weakref.ref(bound)
        return bound

    class Descriptor:
        def __get__(self, block: Guarded | None, owner: type | None = None) -> Callable[..., Any]:
            return method if block is None else bind(block)

    return cast(Method, Descriptor())


class AsyncBlock(Guarded, AsyncContextDecorator, Generic[T_co]):
    """Holds a resource from `create` during an `async with` block, or during each decorated call."""

    def __init__(self, create: Callable[[], Resource[T_co]]) -> None:
        self._create = create
        self._resource = create()

    def _recreate_cm(self) -> Self:
        return type(self)(self._create)

    async def __aenter__(self) -> T_co:
        self._arm(asyncio.get_running_loop(), self._resource.end)
        try:
            return await self._resource.begin()
        except GeneratorExit:
            raise  # Forbids an `await`, so the guard ends the block.
        except BaseException as error:
            await self.__aexit__(type(error), error, None)
            raise

    @exit_method
    def __aexit__(self, kind: type[BaseException] | None, *_: object) -> Coroutine[Any, Any, None]:
        ending = self._resource.end()
        self._disarm()
        is_interrupted = kind is not None and not issubclass(kind, Exception)
        return _finish(
            ending, None if kind else self._resource, CLEANUP_WAIT_MAX_S if is_interrupted else None
        )


async def _finish(
    ending: asyncio.Task[None] | None, judged: Resource[object] | None, timeout: float | None
) -> None:
    if ending:
        await asyncio.wait([ending], timeout=timeout)
        if ending.done() and not ending.cancelled():
            ending.result()
    if judged and (loss := judged.loss()):
        raise loss


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # The loop is closed, and its tasks have ended.
        loop.call_soon_threadsafe(function)
