"""The thread that runs the blocking clients' event loop, and calls into it.

A signal handler's exception can strike a caller between any two instructions. So callers share no lock with
the loop: one that was left locked, as that of a `concurrent.futures.Future` can be, would stop all clients.
"""

import asyncio
import atexit
import functools
import os
import queue
import sys
import threading
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, ContextDecorator
from typing import Any, Generic, Self, TypeVar

from ._block import CLEANUP_WAIT_MAX_S, AsyncBlock, Cleanup, Guarded, entering_thread, exit_method
from ._green import refuse_green_threads
from ._relay import RELAY_NAME, Outcome, Relays

T = TypeVar("T")

THREAD_NAME = "godwit-event-loop"

_starting = threading.RLock()


def call(operation: Coroutine[Any, Any, T]) -> T:
    """Like `run`, for an operation that waits only in `Transport.retry`."""
    _, relays = _threads()
    outcome = relays.begin(operation) if relays else None
    return run(_rest_of(operation)) if outcome is None else _unwrap(outcome)


def run(operation: Awaitable[T], timeout: float | None = None) -> T:
    """Waits for `operation`, and cancels it if the wait is interrupted."""
    started: list[asyncio.Task[T]] = []
    # Through the module, since gevent replaces the class.
    done: queue.SimpleQueue[Outcome[T]] = queue.SimpleQueue()

    async def bounded() -> T:
        async with asyncio.timeout(timeout):
            return await operation

    def start() -> None:
        started.append(loop.create_task(bounded()))
        started[0].add_done_callback(finish)

    def finish(task: asyncio.Task[T]) -> None:
        # The caller must not free the task: its finalizers would discard a signal's exception.
        started.clear()
        try:
            done.put((task.result(),))
        except BaseException as error:
            done.put(error)
        del task  # The error's traceback keeps this frame.

    loop, _ = _threads()
    try:
        loop.call_soon_threadsafe(start)
        outcome = done.get()
    except BaseException:
        loop.call_soon_threadsafe(lambda: started and started[0].cancel())
        raise
    return _unwrap(outcome)


class Block(Guarded, ContextDecorator, Generic[T]):
    """The blocking form of `context`, whose `__aexit__` must be safe to call at any time, and to repeat."""

    def __init__(self, context: AbstractAsyncContextManager[Any], wrap: Callable[[Any], T]) -> None:
        self._context = context
        self._wrap = wrap

    def _recreate_cm(self) -> Self:
        """Each decorated call gets a block of its own."""
        context = self._context
        return type(self)(context._recreate_cm(), self._wrap) if isinstance(context, AsyncBlock) else self

    def __enter__(self) -> T:
        context = self._context
        self._arm(_threads()[0], lambda: Cleanup(_leave(context, GeneratorExit())))
        try:
            return self._wrap(run(_enter(context, threading.current_thread())))
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise

    @exit_method
    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # The garbage collector can end a block at exit or in one of our threads, where waiting would hang.
        if sys.is_finalizing() or threading.current_thread().name in (THREAD_NAME, RELAY_NAME):
            return
        try:
            run(_leave(self._context, error))
            self._disarm()
        finally:
            self._fire()


async def _enter(context: AbstractAsyncContextManager[T], caller: threading.Thread) -> T:
    entering_thread.set(caller)
    return await context.__aenter__()


async def _leave(context: AbstractAsyncContextManager[Any], error: BaseException | None) -> None:
    await context.__aexit__(None if error is None else type(error), error, None)


@types.coroutine
def _rest_of(operation: Any) -> Generator[Any, None, Any]:
    """`await` refuses a coroutine that has begun."""
    return (yield from operation)


def _unwrap(outcome: Outcome[T]) -> T:
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome[0]


def _threads() -> tuple[asyncio.AbstractEventLoop, Relays | None]:
    """Under gevent there are no relays, since each blocking call would take a thread of its small pool."""
    is_green = refuse_green_threads()
    with _starting:
        loop = _loop_of(os.getpid())
        return loop, None if is_green else _relays_of(loop)


_relays_of = functools.cache(Relays)


@functools.cache
def _loop_of(process: int) -> asyncio.AbstractEventLoop:
    """A forked process does not inherit the thread, and needs its own."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name=THREAD_NAME, daemon=True).start()
    atexit.register(lambda: os.getpid() == process and run(_finish_cleanups()))
    return loop


async def _finish_cleanups() -> None:
    """The exception that interrupts a release often ends the program too."""
    if cleanups := [task for task in asyncio.all_tasks() if isinstance(task, Cleanup)]:
        await asyncio.wait(cleanups, timeout=CLEANUP_WAIT_MAX_S)
