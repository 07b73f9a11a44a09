"""A TCP proxy on loopback that adds a round trip's delay. It loses nothing, and has no limit on bandwidth."""

import asyncio
import threading
import time
from contextlib import suppress
from typing import Self

from wires import split_address

CHUNK_BYTES = 1 << 18


class Proxy:
    """It runs in a thread of its own, for the time of its `with` block."""

    def __init__(self, target: str) -> None:
        self.round_trip_s = 0.0
        self.passed_bytes = 0
        self._target = split_address(target)
        self._runner = asyncio.Runner()
        self._server = self._runner.run(asyncio.start_server(self._relay, "127.0.0.1", 0, limit=CHUNK_BYTES))
        self._thread = threading.Thread(target=self._runner.get_loop().run_forever)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        loop = self._runner.get_loop()
        loop.call_soon_threadsafe(loop.stop)
        self._thread.join()
        self._server.close()
        self._runner.close()

    async def _relay(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        # asyncio would log the cancellation at the end as a failure.
        with suppress(OSError, asyncio.CancelledError):
            from_server, to_server = await asyncio.open_connection(*self._target, limit=CHUNK_BYTES)
            await asyncio.gather(self._pump(from_client, to_server), self._pump(from_server, to_client))
        to_client.close()

    async def _pump(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        # Unbounded, or the queue would act as a window. HTTP/2's own windows bound it.
        chunks = asyncio.Queue[tuple[float, bytes]]()

        async def receive() -> None:
            with suppress(OSError):
                while chunk := await source.read(CHUNK_BYTES):
                    chunks.put_nowait((time.monotonic() + self.round_trip_s / 2, chunk))
            chunks.put_nowait((0, b""))

        async def send() -> None:
            while (due := await chunks.get())[1]:
                await asyncio.sleep(due[0] - time.monotonic())
                if not sink.is_closing():
                    sink.write(due[1])
                    self.passed_bytes += len(due[1])
            sink.close()

        await asyncio.gather(receive(), send())
