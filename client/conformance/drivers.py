"""The runner's end of the protocol in README.md. Bytes in a command are sent as base64."""

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from checks import PATIENCE_S, ViolationError, within

Json = dict[str, Any]

LINE_BYTES_MAX = 64 << 20


def text(value: bytes) -> str:
    return b64encode(value).decode()


class Command:
    """One that has been sent."""

    def __init__(self, id: int, op: str) -> None:
        self.id = id
        self.op = op
        self.lines: asyncio.Queue[Json] = asyncio.Queue()

    async def event(self, what: str, seconds: float = PATIENCE_S) -> Json:
        return self._part(await within(what, self.lines.get(), seconds), "event")

    async def result(self) -> Json:
        return self._part(await self.reply(), "ok")

    async def error(self) -> Json:
        return self._part(await self.reply(), "error")

    async def reply(self) -> Json:
        """Skips the events."""
        while "event" in (line := await within(f"the reply to `{self.op}`", self.lines.get())):
            pass
        return line

    def _part(self, line: Json, kind: str) -> Json:
        if kind not in line:
            raise ViolationError(f"`{self.op}` printed {line!r:.300} in place of `{kind}`")
        return dict(line[kind])


class Driver:
    def __init__(self, stdin: asyncio.StreamWriter) -> None:
        self._stdin = stdin
        self._commands: list[Command] = []

    def send(self, op: str, **fields: object) -> Command:
        self._commands.append(command := Command(len(self._commands), op))
        self._stdin.write(json.dumps({"id": command.id, "op": op, **fields}, default=text).encode() + b"\n")
        return command

    async def call(self, op: str, **fields: object) -> Json:
        return await self.send(op, **fields).result()

    async def dispatch(self, stdout: asyncio.StreamReader) -> None:
        async for encoded in stdout:
            line = json.loads(encoded)
            self._commands[line["id"]].lines.put_nowait(line)
        for command in self._commands:
            command.lines.put_nowait({"exit": "the driver has ended"})


@asynccontextmanager
async def running(program: Sequence[str]) -> AsyncIterator[Driver]:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*program, stdin=pipe, stdout=pipe, limit=LINE_BYTES_MAX)
    assert process.stdin
    assert process.stdout
    driver = Driver(process.stdin)
    dispatching = asyncio.create_task(driver.dispatch(process.stdout))
    try:
        yield driver
    finally:
        dispatching.cancel()
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()
