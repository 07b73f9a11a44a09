"""How a scenario waits and judges. A deadline only ends a wait that has failed, so it is generous."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

PATIENCE_S = 90
POLL_S = 0.05


class ViolationError(Exception):
    """The client has broken the contract."""


def expect(what: str, actual: object, *allowed: object) -> None:
    if actual not in allowed:
        expected = " or ".join(f"{each!r:.300}" for each in allowed)
        raise ViolationError(f"{what} is {actual!r:.300}, and should be {expected}")


async def within(what: str, waiting: Awaitable[T], seconds: float = PATIENCE_S) -> T:
    try:
        return await asyncio.wait_for(waiting, seconds)
    except TimeoutError:
        raise ViolationError(f"waited {seconds} s in vain for {what}") from None


async def until(what: str, condition: Callable[[], Awaitable[object]]) -> None:
    async def poll() -> None:
        while not await condition():
            await asyncio.sleep(POLL_S)

    await within(what, poll())
