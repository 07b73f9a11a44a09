"""The one gRPC stream that all `changes` of a connection share, since grpcio needs a thread for each stream.

The stream never waits for a reader. A watch whose reader lags is stopped, and later resumes from its token.
"""

import asyncio
import copy
import itertools
import queue

from google.protobuf.message import Message

from ._connection import Connection, Metadata
from ._errors import InvalidError, UnavailableError, from_reply
from ._stream import Call, Inbox
from .store.v1 import store_pb2 as pb

# No further batch is queued for a reader that is this far behind.
BEHIND_BYTES_MAX = 256 * 1024
# A message beyond the host's limit would end all watches. A host takes no prefix that is even half as long.
REQUEST_BYTES_MAX = 260 * 1024


class SharedCall(Inbox):
    """One watch in the shared stream."""

    def __init__(self, connection: Connection, metadata: Metadata, request: pb.EntityChangesRequest) -> None:
        if request.ByteSize() > REQUEST_BYTES_MAX:
            raise InvalidError("the prefix, the token or the entity's name is too long")
        super().__init__(connection)
        self._arrived = asyncio.Event()
        self._is_within_batch = False
        self._stream = _streams.get((connection, asyncio.get_running_loop())) or _Stream(connection, metadata)
        self._id = self._stream.start(self, request)

    async def wait(self) -> None:
        while not self.is_readable:
            self._arrived.clear()
            await self._arrived.wait()

    def close(self) -> None:
        self.end(UnavailableError("the stream is closed"))

    def end(self, error: BaseException) -> None:
        self._end = self._end or error
        self._arrived.set()
        self._stream.stop(self._id)

    def deliver(self, reply: pb.EntityChangesReply) -> None:
        if not reply.HasField("response"):
            self.end(from_reply(reply))
        elif self._queued_bytes >= BEHIND_BYTES_MAX and not self._is_within_batch:
            self.close()
        else:
            self._is_within_batch = reply.response.fragment
            self._push(copy.deepcopy(reply.response))  # A part would keep its whole message in memory.
            self._arrived.set()


class _Stream(Call):
    """Ends with its last watch."""

    def __init__(self, connection: Connection, metadata: Metadata) -> None:
        self._requests: queue.SimpleQueue[pb.EntityChangesCall | None] = queue.SimpleQueue()
        self._watches: dict[int, SharedCall] = {}
        self._ids = itertools.count(1)
        requests = iter(self._requests.get, None)
        super().__init__(connection, connection.stub.EntityChangesMany(requests, metadata=metadata))
        self._key = connection, asyncio.get_running_loop()
        _streams[self._key] = self

    def start(self, watch: SharedCall, request: pb.EntityChangesRequest) -> int:
        id = next(self._ids)
        self._watches[id] = watch
        self._requests.put(pb.EntityChangesCall(id=id, start=request))
        return id

    def stop(self, id: int) -> None:
        if self._watches.pop(id, None) is None:
            return
        self._requests.put(pb.EntityChangesCall(id=id) if self._watches else None)
        if not self._watches:
            del _streams[self._key]
            self.close()

    def _enqueue(self, done: asyncio.Future[Message | None]) -> None:
        super()._enqueue(done)
        while self._watches and self._queue:
            for reply in self.take().replies:
                if watch := self._watches.get(reply.id):
                    watch.deliver(reply)
        if error := self._end:
            for watch in list(self._watches.values()):
                watch.end(copy.copy(error))  # Each reader adds its own traceback.


_streams: dict[tuple[Connection, asyncio.AbstractEventLoop], _Stream] = {}
