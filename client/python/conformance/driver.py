"""The driver of the conformance suite, whose README describes the protocol. Commands run concurrently."""

import asyncio
import functools
import json
import sys
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Any

import godwit

Json = dict[str, Any]

# A lock has `held` in place of a signal.
HELD_POLL_S = 0.02
WRITES = {"put", "add", "append", "delete", "transact"}
# For the errors that no host has named.
REASONS: dict[type[BaseException], str] = {
    godwit.UnavailableError: "UNAVAILABLE",
    godwit.ConflictError: "CONFLICT",
    godwit.LockLostError: "LOCK_LOST",
    godwit.UnsupportedError: "NEEDS_UPGRADE",
    godwit.UsageError: "USAGE",
}


class StepFailedError(Exception):
    """The application's own error."""


class Driver:
    db: godwit.AsyncClient

    def __init__(self) -> None:
        self.running: dict[int, asyncio.Task[Json]] = {}
        self.pauses: dict[int, asyncio.Event] = {}
        # They stay after their loss, which a transaction that requires one must meet.
        self.locks: dict[int, godwit.Lock] = {}

    def start(self, command: Json) -> None:
        task = self.running[command["id"]] = asyncio.create_task(self.run(command))
        task.add_done_callback(functools.partial(self.reply, command))

    def reply(self, command: Json, task: asyncio.Task[Json]) -> None:
        del self.running[command["id"]]
        if task.cancelled():
            error = {"reason": "CANCELLED", "maybeApplied": command["op"] in WRITES, "message": ""}
            emit(command, error=error)
        elif exception := task.exception():
            emit(command, error=failure(exception))
        else:
            emit(command, ok=task.result())

    async def run(self, command: Json) -> Json:
        match command["op"]:
            case "connect":
                self.db = connect(command)
            case "transact":
                return await self.transact(command)
            case "lock":
                await self.lock(command)
            case "watch":
                await self.watch(command)
            case "continue":
                self.pauses.pop(command["target"], asyncio.Event()).set()
            case "cancel":
                if target := self.running.get(command["target"]):
                    target.cancel()
            case _:
                return await call(entity_of(self.db, command) or self.db, command)
        return {}

    async def transact(self, command: Json) -> Json:
        runs = 0

        async def function(tx: godwit.AsyncTransaction) -> tuple[list[object], list[godwit.PendingKey]]:
            nonlocal runs
            runs += 1
            reads: list[object] = []
            appended: list[godwit.PendingKey] = []
            for step in command["steps"]:
                if step["op"] == "require":
                    await tx.require(self.locks[step["lock"]])
                elif step["op"] != "pause":
                    await take_step(tx, step, reads, appended)
                elif runs == 1:
                    self.pauses[command["id"]] = pause = asyncio.Event()
                    emit(command, event={"paused": True})
                    await pause.wait()
            return reads, appended

        reads, appended = await self.db.transact(function)
        return {"reads": reads, "appended": [text(pending.key) for pending in appended], "runs": runs}

    async def lock(self, command: Json) -> None:
        async with self.db.lock(binary(command, "name"), ttl=seconds(command, "ttlMs") or 15) as lock:
            self.locks[command["id"]] = lock
            emit(command, event={"token": str(lock.token)})
            with suppress(asyncio.CancelledError):
                while lock.held:
                    await asyncio.sleep(HELD_POLL_S)
                emit(command, event={"lost": True})

    async def watch(self, command: Json) -> None:
        is_open = False
        async for event in (follow if command.get("fromStart") else watch)(self.db, command):
            if not is_open:
                is_open = True
                emit(command, event={"open": True})
            emit(command, event=event)


def connect(command: Json) -> godwit.AsyncClient:
    credentials = None
    if command.get("cert"):
        credentials = godwit.Credentials.certificate(command["ca"], command["cert"], command["key"])
    elif command.get("login"):
        credentials = godwit.Credentials.password(command["ca"], command["login"], command["password"])
    elif command.get("token"):
        credentials = godwit.Credentials.token(command["ca"], command["token"])
    return godwit.AsyncClient(
        command["endpoints"],
        credentials=credentials,
        timeout=seconds(command, "timeoutMs") or 15,
        user=command.get("user", ""),
        origin=command.get("origin", ""),
    )


async def call(keys: godwit.AsyncClient | godwit.AsyncEntity, command: Json) -> Json:
    key, value, prefix = (binary(command, name) for name in ("key", "value", "prefix"))
    ttl, mode = seconds(command, "ttlMs"), command.get("mode")
    read = godwit.Stale() if mode == "stale" else mode
    match command["op"]:
        case "get":
            return {"value": value_of(await keys.get(key, read=read))}
        case "put":
            await keys.put(key, value, ttl=ttl)
            return {}
        case "add":
            return {"value": str(await keys.add(key, int(command["delta"]), ttl=ttl))}
        case "append":
            return {"key": text(await keys.append(prefix, value, ttl=ttl))}
        case "delete":
            return {"existed": await keys.delete(key)}
        case "scan":
            pairs = keys.scan(prefix, read=read, **selection(command))
            return {"pairs": [[text(pair.key), text(pair.value)] async for pair in pairs]}
    raise ValueError(f"unknown op {command['op']}")


async def take_step(
    tx: godwit.AsyncTransaction, step: Json, reads: list[object], appended: list[godwit.PendingKey]
) -> None:
    collection, _, id = step.get("entity", "").partition("/")
    keys = tx.entity(collection, id, passive=step.get("passive", False)) if collection else tx
    key, value, prefix = (binary(step, name) for name in ("key", "value", "prefix"))
    ttl = seconds(step, "ttlMs")
    match step["op"]:
        case "get":
            found = await keys.get(key)
            reads.append(None if found is None else text(found))
        case "scan":
            pairs = await keys.scan(prefix, **selection(step))
            reads.append([[text(key), text(value)] for key, value in pairs.items()])
        case "increment":
            number = int(await keys.get(key) or 0)
            reads.append(text(b"%d" % number))
            keys.put(key, str(number + int(step["delta"])))
        case "put":
            keys.put(key, value, ttl=ttl)
        case "add":
            keys.add(key, int(step["delta"]), ttl=ttl)
        case "append":
            appended.append(keys.append(prefix, value, ttl=ttl))
        case "delete":
            keys.delete(key)
        case "fail":
            raise StepFailedError(json.dumps(reads))
        case unknown:
            raise ValueError(f"unknown step {unknown}")


async def watch(db: godwit.AsyncClient, command: Json, snapshot: bytes | None = None) -> AsyncIterator[Json]:
    """The first batch is empty, and has the token of the start."""
    prefix, token = binary(command, "prefix"), binary(command, "resume") or None
    if name := command.get("collection"):
        async with db.collection(name).watch(snapshot, token) as feed:
            yield batch([], feed.resume_token)
            async for events in feed:
                yield batch((change(it.key, it.pair, f"{name}/{it.id}") for it in events), feed.resume_token)
    elif entity := entity_of(db, command):
        async with entity.changes(prefix, resume_token=token) as changes:
            yield batch([], changes.resume_token)
            async for each in changes:
                changed = (change(it.key, it.pair) for it in each.events)
                yield batch(changed, each.resume_token) | {"reset": each.reset}
    else:
        async with db.watch(prefix=prefix, snapshot=snapshot, resume_token=token) as stream:
            yield batch([], stream.resume_token)
            async for event in stream:
                yield batch([change(event.key, event.pair)], stream.resume_token)


async def follow(db: godwit.AsyncClient, command: Json) -> AsyncIterator[Json]:
    """The client has no such call. As in its guide, this scans, watches from there, and begins again."""
    while True:
        try:
            snapshot, is_copying = None, not command.get("resume")
            if is_copying:
                yield batch([], None) | {"reset": True}
                copy, snapshot, token = await copy_of(db, command)
                yield batch(copy, None)
                command = command | {"resume": token}
            async for event in watch(db, command, snapshot):
                if event["reset"]:
                    break
                yield event | {"synced": is_copying}
                is_copying = False
        except godwit.OutOfRangeError as error:
            if error.reason != "COMPACTED":
                raise
        command = command | {"resume": None}


async def copy_of(db: godwit.AsyncClient, command: Json) -> tuple[list[Json], bytes | None, str | None]:
    """The current pairs, with the snapshot or else the token from which a watch continues."""
    prefix = binary(command, "prefix")
    if name := command.get("collection"):
        snapshot = await db.collection(name).snapshot()
        found = db.collection(name).scan(snapshot=snapshot)
        return [change(it.pair.key, it.pair, f"{name}/{it.id}") async for it in found], snapshot, None
    if entity := entity_of(db, command):
        pairs, token = await entity.scan_with_token(prefix)
        return [change(pair.key, pair) for pair in pairs], None, text(token)
    snapshot = await db.snapshot(prefix)
    return [change(pair.key, pair) async for pair in db.scan(prefix, snapshot=snapshot)], snapshot, None


def entity_of(db: godwit.AsyncClient, command: Json) -> godwit.AsyncEntity | None:
    collection, _, id = command.get("entity", "").partition("/")
    return db.entity(collection, id, passive=command.get("passive", False)) if collection else None


def batch(changes: Iterable[Json], token: bytes | None) -> Json:
    return {"changes": [*changes], "reset": False, "synced": False, "resume": text(token) if token else None}


def change(key: bytes, pair: godwit.KeyValue | None, entity: str = "") -> Json:
    return {"key": text(key), "value": value_of(pair)} | ({"entity": entity} if entity else {})


def failure(error: BaseException) -> Json:
    if not isinstance(error, godwit.GodwitError):
        return {"reason": "ABORTED", "maybeApplied": False, "message": str(error)}
    reason = REASONS.get(type(error)) or error.reason or type(error).__name__
    return {"reason": reason, "maybeApplied": error.maybe_applied, "message": str(error)}


def selection(command: Json) -> Json:
    return {"limit": int(command.get("limit", 0)) or None, "reverse": command.get("reverse", False)}


def seconds(command: Json, name: str) -> float | None:
    return int(command[name]) / 1_000 if name in command else None


def binary(command: Json, name: str) -> bytes:
    return b64decode(command.get(name) or "")


def text(value: bytes) -> str:
    return b64encode(value).decode()


def value_of(pair: godwit.KeyValue | None) -> str | None:
    return text(pair.value) if pair else None


def emit(command: Json, **message: Json) -> None:
    print(json.dumps({"id": command["id"], **message}), flush=True)


async def main() -> None:
    driver = Driver()
    while line := await asyncio.to_thread(sys.stdin.readline):
        driver.start(json.loads(line))
    for task in driver.running.values():
        task.cancel()
    await asyncio.gather(*driver.running.values(), return_exceptions=True)


if __name__ == "__main__":
    asyncio.run(main())
