"""The exact position of a watch: the host's last token, and the events that were returned beyond it.

A resumed stream repeats those events, with shards in any order and new tokens in between. They are
recognized by key and revision, since a key's revisions only rise, also through splits and merges.
"""

from typing import Self

from google.protobuf.message import DecodeError

from .store.v1 import store_pb2 as pb

# Sets a position with events apart from a host's token. No protobuf message begins with a zero byte.
WITH_EVENTS = b"\0"


class Position:
    def __init__(self) -> None:
        self.token = b""
        # Each key's last revision in the current stream, since `token`.
        self._received: dict[bytes, int] = {}
        # Each key's last revision from earlier streams, until the current one has repeated it.
        self._expected: dict[bytes, int] = {}
        # Once it was asked for, each event only extends it.
        self._encoded: bytearray | None = None

    @classmethod
    def from_bytes(cls, encoded: bytes) -> Self:
        """Takes the result of `to_bytes`, or a token from any other client, which the host checks."""
        try:
            if encoded.startswith(WITH_EVENTS):
                saved = pb.WatchResponse.FromString(encoded.removeprefix(WITH_EVENTS))
            else:
                saved = pb.WatchResponse(resume_token=encoded)
        except DecodeError:
            saved = pb.WatchResponse()
        if not saved.resume_token:
            raise ValueError("resume_token is not one that a watch returned")
        position = cls()
        position.token = saved.resume_token
        position._expected = {event.pair.key: event.pair.mod_revision for event in saved.events}
        return position

    def to_bytes(self) -> bytes:
        if self._encoded is None:
            returned = (self._received | self._expected).items()
            start = WITH_EVENTS + pb.WatchResponse(resume_token=self.token).SerializeToString()
            self._encoded = bytearray().join([start, *(_encode(*each) for each in returned)])
        return bytes(self._encoded)

    def rewind(self) -> None:
        """A new stream starts at `token`."""
        self._received, self._expected = {}, self._received | self._expected

    def record_event(self, key: bytes, revision: int) -> bool:
        """Returns whether the event is new."""
        self._received[key] = revision
        returned = self._expected.get(key, 0)
        if revision >= returned:
            self._expected.pop(key, None)
        if revision > returned and self._encoded is not None:
            self._encoded += _encode(key, revision)
        return revision > returned

    def record_token(self, token: bytes) -> None:
        if token:
            self.token, self._received, self._encoded = token, {}, None


def _encode(key: bytes, revision: int) -> bytes:
    """Protobuf merges messages that follow each other."""
    event = pb.Event(pair=pb.KeyValue(key=key, mod_revision=revision))
    return pb.WatchResponse(events=[event]).SerializeToString()
