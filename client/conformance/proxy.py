"""A TCP proxy with faults. It knows no protocol, so gRPC and JSON meet the same ones.

Like a load balancer, it passes each new connection to the next host. A retry therefore reaches another host.
"""

import asyncio
import itertools
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Self

CHUNK_BYTES = 1 << 16

Rewrite = Callable[[bytes], bytes]


class Valve:
    """One direction of all connections."""

    def __init__(self) -> None:
        self.passed_bytes = 0
        self.delay_s = 0.0
        self.rewrite: Rewrite = bytes
        self.is_holding = asyncio.Event()
        """Set once bytes wait at the frozen valve."""
        self._limit = math.inf
        self._thawed = asyncio.Event()

    def freeze(self, after_bytes: int = 0) -> None:
        """Holds back all further bytes. Connections stay open, and fall silent."""
        self._limit = self.passed_bytes + after_bytes
        self._thawed.clear()

    def thaw(self) -> None:
        self._limit = math.inf
        self.is_holding.clear()
        self._thawed.set()

    async def pump(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        # A queue, since delays that followed each other would add up.
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(maxsize=16)

        async def receive() -> None:
            while chunk := await source.read(CHUNK_BYTES):
                await chunks.put((time.monotonic() + self.delay_s, self.rewrite(chunk)))
            await chunks.put((0, b""))

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(receive())
            while (next_chunk := await chunks.get())[1]:
                await asyncio.sleep(next_chunk[0] - time.monotonic())
                await self._send(next_chunk[1], sink)
        sink.close()

    async def _send(self, chunk: bytes, sink: asyncio.StreamWriter) -> None:
        while chunk:
            if allowed := int(min(len(chunk), self._limit - self.passed_bytes)):
                sink.write(chunk[:allowed])
                self.passed_bytes += allowed
                chunk = chunk[allowed:]
                await sink.drain()
            else:
                self.is_holding.set()
                await self._thawed.wait()


class Proxy:
    endpoint: str

    def __init__(self, hosts: Sequence[str]) -> None:
        self.requests = Valve()
        self.replies = Valve()
        self._hosts = itertools.cycle(hosts)
        self._is_down = False
        self._connections: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.endpoint = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        self.go_down()

    def cut(self) -> None:
        """Breaks the connections, drops the bytes that were held back, and lets new connections work."""
        for connection in self._connections:
            connection.cancel()
        self.requests.thaw()
        self.replies.thaw()

    def go_down(self) -> None:
        self._is_down = True
        self.cut()

    def come_up(self) -> None:
        self._is_down = False

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_down:
            writer.transport.abort()
            return
        self._connections.add(connection := asyncio.create_task(self._forward(reader, writer)))
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _: writer.transport.abort())

    async def _forward(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        host, _, port = next(self._hosts).rpartition(":")
        from_host, to_host = await asyncio.open_connection(host, port)
        try:
            # A cancellation reaches both pumps at once, so `cut` lets no held byte through.
            with suppress(ExceptionGroup, OSError):
                await asyncio.gather(
                    self.requests.pump(from_client, to_host), self.replies.pump(from_host, to_client)
                )
        finally:
            to_host.transport.abort()
