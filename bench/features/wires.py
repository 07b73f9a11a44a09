"""Concurrent calls over gRPC and JSON in one thread.

These clients do little, so that they leave the processor to the servers. They have no TLS and no retries.
"""

import base64
import json
import re
import selectors
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache

from messages import Message, Reply, to_json, to_protobuf
from processes import TIMEOUT_S


def split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


@dataclass(eq=False)
class Call:
    route: str
    body: bytearray = field(default_factory=bytearray)
    is_done: bool = False


class Wire(ABC):
    @abstractmethod
    def start(self, route: str, message: Message) -> Call: ...

    @abstractmethod
    def poll(self) -> Iterable[Call]:
        """Waits for data, and returns the calls that got some."""

    @abstractmethod
    def reply(self, call: Call) -> Reply: ...

    @abstractmethod
    def encoded(self, value: bytes) -> bytes:
        """How a value appears in a body."""

    @abstractmethod
    def close(self) -> None: ...


def connect(address: str) -> socket.socket:
    connection = socket.create_connection(split_address(address), TIMEOUT_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


@cache
def header_block(address: str, route: str) -> bytes:
    """HPACK (RFC 7541): POST and http from the static table, and the others as literals."""
    headers = {":path": route, ":authority": address, "content-type": "application/grpc", "te": "trailers"}
    if not route.endswith("Watch"):
        headers["grpc-timeout"] = "60S"
    literals = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items())
    return b"\x83\x86" + literals.encode()


class Grpc(Wire):
    """One HTTP/2 connection. It reads no headers: a call that ends without a message has failed."""

    DATA, HEADERS, RESET, SETTINGS, PING, WINDOW = 0, 1, 3, 4, 6, 8
    END_STREAM, ACK, END_HEADERS = 1, 1, 4
    INITIAL_WINDOW_SIZE = 4
    FRAME_BYTES, WINDOW_MAX, WINDOW_FIRST = 16_384, 2**31 - 1, 65_535

    def __init__(self, address: str) -> None:
        self._address, self._socket = address, connect(address)
        self._in, self._out = bytearray(), bytearray(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self._calls: dict[int, Call] = {}
        self._changed: dict[Call, None] = {}
        self._last, self._window = -1, self.WINDOW_FIRST
        self._frame(self.SETTINGS, 0, 0, struct.pack(">HI", self.INITIAL_WINDOW_SIZE, self.WINDOW_MAX))
        self._frame(self.WINDOW, 0, 0, struct.pack(">I", self.WINDOW_MAX - self.WINDOW_FIRST))

    def start(self, route: str, message: Message) -> Call:
        raw = to_protobuf(message)
        raw = struct.pack(">BI", 0, len(raw)) + raw
        while self._window < len(raw):
            self._receive()
        self._last, self._window = self._last + 2, self._window - len(raw)
        self._frame(self.HEADERS, self.END_HEADERS, self._last, header_block(self._address, route))
        # etcd's watches are streams in both directions.
        ends = not route.startswith("/etcdserverpb.Watch")
        for at in range(0, len(raw), self.FRAME_BYTES):
            flags = self.END_STREAM if ends and at + self.FRAME_BYTES >= len(raw) else 0
            self._frame(self.DATA, flags, self._last, raw[at : at + self.FRAME_BYTES])
        return self._calls.setdefault(self._last, Call(route))

    def flush(self) -> None:
        """Sends the calls that were started. Otherwise that happens when the driver has to wait."""
        if self._out:
            self._socket.sendall(self._out)
            self._out.clear()

    def poll(self) -> Iterable[Call]:
        while not self._changed:
            self._receive()
        changed, self._changed = self._changed, {}
        return changed

    def reply(self, call: Call) -> Reply:
        if not call.body:
            raise RuntimeError(f"{call.route} failed")
        return Reply(bytes(call.body[5:]))

    def encoded(self, value: bytes) -> bytes:
        return value

    def close(self) -> None:
        self._socket.close()

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self._out += struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload

    def _receive(self) -> None:
        self.flush()
        if not (received := self._socket.recv(1 << 18)):
            raise RuntimeError("the server closed the connection")
        self._in += received
        while len(self._in) >= 9 and len(self._in) >= (end := 9 + int.from_bytes(self._in[:3])):
            kind, flags, stream = struct.unpack(">BBI", self._in[3:9])
            payload = bytes(self._in[9:end])
            del self._in[:end]
            if kind in (self.SETTINGS, self.PING) and not flags & self.ACK:
                self._frame(kind, self.ACK, 0, payload if kind == self.PING else b"")
            elif kind == self.WINDOW and not stream:
                self._window += int.from_bytes(payload)
            elif kind in (self.DATA, self.HEADERS, self.RESET) and (call := self._calls.get(stream)):
                call.body += payload if kind == self.DATA else b""
                self._changed[call] = None
                if flags & self.END_STREAM or kind == self.RESET:
                    self._calls.pop(stream).is_done = True


class Json(Wire):
    """HTTP/1.1 with a pool of connections, as `fetch` and Go's `net/http` use it."""

    def __init__(self, address: str) -> None:
        self._address, self._selector = address, selectors.DefaultSelector()
        self._idle: list[socket.socket] = []

    def start(self, route: str, message: Message) -> Call:
        connection, call, buffer = (
            self._idle.pop() if self._idle else connect(self._address),
            Call(route),
            bytearray(),
        )
        body = json.dumps(to_json(message))
        head = f"POST {route} HTTP/1.1\r\nHost: {self._address}\r\nContent-Type: application/json\r\n"
        if route == "/v1/Lock":
            head += "grpc-timeout: 60S\r\n"  # The last of a long queue may wait beyond the default.
        connection.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        self._selector.register(
            connection, selectors.EVENT_READ, (connection, call, buffer, self._parse(call, buffer))
        )
        return call

    def poll(self) -> Iterable[Call]:
        changed = []
        for key, _ in self._selector.select(TIMEOUT_S):
            connection, call, buffer, parser = key.data
            if not (received := connection.recv(1 << 18)):
                raise RuntimeError("the server closed the connection")
            buffer += received
            call.is_done = next(parser, True)
            if call.is_done:
                self._selector.unregister(connection)
                self._idle.append(connection)
            changed.append(call)
        if not changed:
            raise TimeoutError("no reply")
        return changed

    def reply(self, call: Call) -> Reply:
        return Reply(json.loads(call.body))

    def encoded(self, value: bytes) -> bytes:
        return base64.b64encode(value)

    def close(self) -> None:
        for connection in [*self._idle, *(key.data[0] for key in self._selector.get_map().values())]:
            connection.close()
        self._selector.close()

    @staticmethod
    def _parse(call: Call, buffer: bytearray) -> Iterator[bool]:
        """Yields whenever it needs more data."""

        def take(length: Callable[[], int]) -> Generator[bool, None, bytes]:
            while not 0 <= (end := length()) <= len(buffer):
                yield False
            taken = bytes(buffer[:end])
            del buffer[:end]
            return taken

        def through(mark: bytes) -> Generator[bool, None, bytes]:
            return take(lambda: at + len(mark) if (at := buffer.find(mark)) >= 0 else -1)

        head = yield from through(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{call.route}: {(head + buffer)[:600]!r}")
        if found := re.search(rb"(?i)content-length: *(\d+)", head):
            call.body += yield from take(int(found[1]).__index__)
            return
        while size := int((yield from through(b"\r\n")), 16):
            call.body += (yield from take((size + 2).__index__))[:-2]
        while (yield from through(b"\r\n")) != b"\r\n":
            pass
