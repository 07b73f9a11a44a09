"""Locks that are lost, and waiters that give up."""

from checks import expect, until, within
from drivers import Command, Driver
from stage import Stage

# Long enough for a renewal on a busy machine.
TTL_MS = 10_000
SIGNAL_WAIT_S = 20
# For locks and waiters that must not expire.
ENDLESS_TTL_MS = 3_600_000


async def a_lock_that_expires_is_signalled(stage: Stage) -> None:
    proxy = await stage.proxy()
    driver = await stage.driver(proxy)
    holder, token = await _acquire(stage, driver)
    proxy.requests.freeze()
    succession = stage.witness.lock(stage.key("lock"), ttl=ENDLESS_TTL_MS / 1_000)
    successor = await within("the expiry", stage.enter_async_context(succession))
    expect("a rise of the token", successor.token > token, True)
    await _expect_signal(holder)
    proxy.cut()
    await _expect_loss(stage, driver, holder)


async def a_lock_that_is_removed_is_signalled(stage: Stage) -> None:
    driver = await stage.driver()
    holder, _ = await _acquire(stage, driver)
    await stage.witness.delete(stage.key("lock"))
    expect("the fence", (await _write_fenced(stage, driver, holder).error())["reason"], "LOCK_LOST")
    await _expect_signal(holder)
    await _expect_loss(stage, driver, holder)


async def a_cancelled_waiter_leaves(stage: Stage) -> None:
    driver, name = await stage.driver(), stage.key("lock")

    async def has_keys(count: int) -> bool:
        return await stage.witness.count(name) == count

    async with stage.witness.lock(name, ttl=ENDLESS_TTL_MS / 1_000):
        waiter = driver.send("lock", name=name, ttlMs=ENDLESS_TTL_MS)
        await until("the waiter's place in the queue", lambda: has_keys(2))
        await driver.call("cancel", target=waiter.id)
        expect("the waiter's reason", (await waiter.error())["reason"], "CANCELLED")
        await until("an empty queue", lambda: has_keys(1))
    holder = driver.send("lock", name=name, ttlMs=ENDLESS_TTL_MS)
    await holder.event("the free lock")
    await driver.call("cancel", target=holder.id)
    await holder.result()
    await until("the release", lambda: has_keys(0))


async def _acquire(stage: Stage, driver: Driver) -> tuple[Command, int]:
    holder = driver.send("lock", name=stage.key("lock"), ttlMs=TTL_MS)
    token = int((await holder.event("the lock"))["token"])
    await _write_fenced(stage, driver, holder).result()
    return holder, token


async def _expect_signal(holder: Command) -> None:
    expect("the holder's event", await holder.event("the signal of the loss", SIGNAL_WAIT_S), {"lost": True})


async def _expect_loss(stage: Stage, driver: Driver, holder: Command) -> None:
    expect("the holder's reason", (await holder.error())["reason"], "LOCK_LOST")
    expect("the fence", (await _write_fenced(stage, driver, holder).error())["reason"], "LOCK_LOST")
    expect("the number of fenced writes", await stage.plain.value(stage.key("writes")), b"1")


def _write_fenced(stage: Stage, driver: Driver, holder: Command) -> Command:
    add = {"op": "add", "key": stage.key("writes"), "delta": "1"}
    return driver.send("transact", steps=[{"op": "require", "lock": holder.id}, add])
