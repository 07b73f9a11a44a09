"""Single calls: retries, failover and encodings."""

import itertools

from checks import expect, until
from drivers import Json, text
from stage import Place, Stage

# Far more than the health checks that pass a proxy during one call.
MARKER_BYTES = 20_000


async def a_retried_write_applies_once(stage: Stage) -> None:
    proxy = await stage.proxy()
    driver = await stage.driver(proxy)

    async def lose_reply(place: Place, prefix: bytes, *steps: Json) -> Json:
        """Sends a single step as a call. Cuts the connection once the write shows under `prefix`."""
        # The client may need replies to open a connection, and to read, before it sends the write.
        await driver.call("get", key=prefix)
        if len(steps) == 1:
            proxy.replies.freeze()
            write = driver.send(**steps[0], **place.fields)
        else:
            write = driver.send("transact", steps=[*(it | place.fields for it in steps), {"op": "pause"}])
            await write.event("the pause")
            proxy.replies.freeze()
            driver.send("continue", target=write.id)
        await until("the write", lambda: place.witness.count(prefix))
        proxy.cut()
        return await write.result()

    for place in stage.places:
        key = stage.key("sum")
        added = await lose_reply(place, key, {"op": "add", "key": key, "delta": "5"})
        expect("the counter after a retried add", await place.value(key), b"5")
        expect("the add's sum", added["value"], "5")

        prefix = stage.key("log/")
        appended = await lose_reply(place, prefix, {"op": "append", "prefix": prefix, "value": b"v"})
        expect("the log", [text(pair.key) async for pair in place.witness.scan(prefix)], [appended["key"]])

        key, prefix = stage.key("balance"), stage.key("receipts/")
        steps: list[Json] = [
            {"op": "increment", "key": key, "delta": "1"},
            {"op": "append", "prefix": prefix},
        ]
        done = await lose_reply(place, key, *steps)
        expect("the balance after a retried commit", await place.value(key), b"1")
        expect(
            "the receipts", [text(pair.key) async for pair in place.witness.scan(prefix)], done["appended"]
        )


async def an_unknown_outcome_is_reported(stage: Stage) -> None:
    proxy = await stage.proxy()
    hasty, keys = await stage.driver(proxy, timeout_s=3), (stage.key(str(it)) for it in itertools.count())

    async def is_applied_without_reply() -> bool:
        """On a busy machine, the short timeout can pass before the write has left."""
        key = next(keys)
        proxy.cut()
        if "ok" not in await hasty.send("get", key=key).reply():
            return False
        proxy.replies.freeze()
        error = await hasty.send("add", key=key, delta="1").error()
        expect("the reason", error["reason"], "UNAVAILABLE")
        if is_applied := await stage.plain.value(key) is not None:
            expect("maybeApplied of an add that was applied", error["maybeApplied"], True)
        return is_applied

    await until("an add whose replies are all lost", is_applied_without_reply)
    error = await hasty.send("get", key=stage.prefix).error()
    expect("maybeApplied of a get", error["maybeApplied"], False)


async def a_refused_write_has_a_known_outcome(stage: Stage) -> None:
    driver, key = await stage.driver(), stage.key("word")
    for place in stage.places:
        await place.witness.put(key, "five")
        error = await driver.send("add", key=key, delta="1", **place.fields).error()
        expect("the refusal", (error["reason"], error["maybeApplied"]), ("NOT_A_NUMBER", False))


async def the_client_returns_to_its_first_endpoint(stage: Stage) -> None:
    first, second = await stage.proxy(), await stage.proxy()
    driver = await stage.driver(first, second)

    async def calls_first() -> bool:
        before = first.requests.passed_bytes
        await driver.call("put", key=stage.key("marker"), value=bytes(MARKER_BYTES))
        return first.requests.passed_bytes - before >= MARKER_BYTES

    await until("a call at the first endpoint", calls_first)
    first.go_down()
    expect("the use of an endpoint that is down", await calls_first(), False)
    first.come_up()
    await until("the return to the first endpoint", calls_first)


async def bytes_and_large_numbers_survive(stage: Stage) -> None:
    driver, prefix = await stage.driver(), stage.key("bytes/")
    every_byte = bytes(range(256))
    pairs = {prefix + every_byte: every_byte[::-1], prefix + b"\xff\xfe": b""}
    encoded = [[text(key), text(value)] for key, value in pairs.items()]
    for place in stage.places:
        for key, value in pairs.items():
            await driver.call("put", key=key, value=value, **place.fields)
            expect("the stored value", await place.value(key), value)
            expect(
                "the value read", await driver.call("get", key=key, **place.fields), {"value": text(value)}
            )
        expect("an absent key", await driver.call("get", key=prefix, **place.fields), {"value": None})
        expect("the scan", await driver.call("scan", prefix=prefix, **place.fields), {"pairs": encoded})
        steps = [{"op": "get", "key": key, **place.fields} for key in (*pairs, prefix)]
        reads = (await driver.call("transact", steps=steps))["reads"]
        expect("a transaction's reads", reads, [*map(text, pairs.values()), None])

        for number in (2**53 + 1, 2**63 - 3, -(2**63)):
            add = {"key": stage.key(str(number)), **place.fields}
            expect("the sum", await driver.call("add", delta=str(number), **add), {"value": str(number)})
            await driver.call(
                "transact", steps=[{"op": op, "delta": "1", **add} for op in ("add", "increment")]
            )
            expect("the stored sum", await place.value(add["key"]), b"%d" % (number + 2))
