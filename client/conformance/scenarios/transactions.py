"""Transaction functions beside other writers."""

import asyncio
import json

from checks import expect
from drivers import Json, text
from stage import Place, Stage

ONE_WAY_S = 0.1
# Several writes fall into each round trip of the distant client, so it needs its turn to commit.
WRITE_INTERVAL_S = 0.05
PAYMENTS = 3


async def stale_reads_never_reach_the_caller(stage: Stage) -> None:
    driver, first, second = await stage.driver(), stage.key("first"), stage.key("second")

    async def interrupt(place: Place, *steps: Json) -> Json:
        """Both keys change from 1 to 2 after the first step. The first changes first."""
        for key in (first, second):
            await place.witness.put(key, "1")
        paused = [steps[0], {"op": "pause"}, *steps[1:]]
        transaction = driver.send("transact", steps=[step | place.fields for step in paused])
        await transaction.event("the pause")
        for key in (first, second):
            await place.witness.put(key, "2")
        await driver.call("continue", target=transaction.id)
        return await transaction.reply()

    values = [text(b"1"), text(b"2")]
    gets: list[Json] = [{"op": "get", "key": key} for key in (first, second)]
    for place in stage.places:
        reply = await interrupt(place, *gets)
        expect("the result", reply.get("ok", {}).get("reads", reply), *([it, it] for it in values))

        reply = await interrupt(place, {"op": "scan", "prefix": first}, gets[1])
        states = ([[[text(first), it]], it] for it in values)
        expect("the result of a scan", reply.get("ok", {}).get("reads", reply), *states)

        error = (await interrupt(place, *gets, {"op": "fail"})).get("error", {})
        expect("the reason of the function's error", error.get("reason"), "ABORTED")
        expect("what that error has read", json.loads(error["message"]), *([it, it] for it in values))

        await interrupt(place, {"op": "increment", "key": first, "delta": "10"})
        expect("the number that was changed and incremented", await place.value(first), b"12")


async def a_distant_writer_commits(stage: Stage) -> None:
    proxy = await stage.proxy()
    proxy.requests.delay_s = proxy.replies.delay_s = ONE_WAY_S
    driver, key = await stage.driver(proxy), stage.key("balance")

    async def keep_writing(place: Place, is_paid: asyncio.Event) -> int:
        writes = 0
        while not is_paid.is_set():
            await place.witness.add(key, 1)
            writes += 1
            await asyncio.sleep(WRITE_INTERVAL_S)
        return writes

    for place in stage.places:
        is_paid = asyncio.Event()
        writing = asyncio.create_task(keep_writing(place, is_paid))
        try:
            for _ in range(PAYMENTS):
                payment = {"op": "increment", "key": key, "delta": "1000000", **place.fields}
                await driver.call("transact", steps=[payment])
        finally:
            is_paid.set()
            writes = await writing
        expect("the balance", await place.value(key), b"%d" % (PAYMENTS * 1_000_000 + writes))
