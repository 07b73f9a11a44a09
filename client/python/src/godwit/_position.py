"""The exact position of a watch: the host's last token, and the events that were returned beyond it.

A resumed stream repeats those events, with shards in any order and new tokens in between. They are
recognized by key and revision, since a key's revisions only rise, also through splits and merges.
"""

from collections.abc import Iterable
from typing import Self

from google.protobuf.message import DecodeError

from .store.v1 import store_pb2 as pb

# Sets a position with events apart from a host's token. No protobuf message begins with a zero byte.
WITH_EVENTS = b"\0"


class Trail:
    """A host's token, and the key and revision of each event beyond it. It only grows."""

    def __init__(self, token: bytes, events: Iterable[tuple[bytes, int]]) -> None:
        self.token = token
        self.events = list(events)
        self._encoded = 0, b""

    def to_bytes(self, count: int) -> bytes:
        """The position after `count` events, for any thread. It extends the previous result."""
        known, encoded = self._encoded
        if not 0 < known <= count:
            known, encoded = 0, WITH_EVENTS + pb.WatchResponse(resume_token=self.token).SerializeToString()
        more = pb.WatchResponse()
        for key, revision in dict(self.events[known:count]).items():
            pair = more.events.add().pair
            pair.key, pair.mod_revision = key, revision
        encoded += more.SerializeToString()  # Protobuf merges messages that follow each other.
        self._encoded = count, encoded
        return encoded


class Position:
    def __init__(self, token: bytes = b"", events: Iterable[tuple[bytes, int]] = ()) -> None:
        # Each key's last revision from earlier streams, until the current one has repeated it.
        self._expected = dict(events)
        self.trail = Trail(token, self._expected.items())

    @property
    def token(self) -> bytes:
        return self.trail.token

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
        return cls(saved.resume_token, ((event.pair.key, event.pair.mod_revision) for event in saved.events))

    def to_bytes(self) -> bytes:
        return self.trail.to_bytes(len(self.trail.events))

    def rewind(self) -> None:
        """A new stream starts at `token`."""
        self._expected = dict(self.trail.events)

    def record_event(self, key: bytes, revision: int) -> bool:
        """Returns whether the event is new."""
        if key in self._expected:
            returned = self._expected[key]
            if revision >= returned:
                del self._expected[key]
            if revision <= returned:
                return False
        self.trail.events.append((key, revision))
        return True

    def record_token(self, token: bytes) -> None:
        if token:
            self.trail = Trail(token, self._expected.items())
