"""Messages as protobuf and as JSON, without generated code. Only numbers, bytes and messages are known."""

import base64
from collections import defaultdict
from typing import Any

# A key is a field's number and its name, such as "1 key", so that both encodings can be derived.
Message = dict[str, Any]


def varint(number: int) -> bytes:
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes(out) + bytes([number])


def to_protobuf(message: Message) -> bytes:
    out = []
    for name, values in message.items():
        tag = int(name.partition(" ")[0]) << 3
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                out += [varint(tag), varint(value)]
            else:
                raw = to_protobuf(value) if isinstance(value, dict) else value
                raw = raw.encode() if isinstance(raw, str) else raw
                out += [varint(tag | 2), varint(len(raw)), raw]
    return b"".join(out)


def from_protobuf(raw: bytes) -> dict[int, list[Any]]:
    fields: dict[int, list[Any]] = defaultdict(list)
    at = 0

    def number() -> int:
        nonlocal at
        value = shift = 0
        while raw[at] > 127:
            value, shift, at = value | (raw[at] & 127) << shift, shift + 7, at + 1
        at += 1
        return value | raw[at - 1] << shift

    while at < len(raw):
        tag, value = number(), number()
        fields[tag >> 3].append(raw[at : at + value] if tag & 7 == 2 else value)
        at += value if tag & 7 == 2 else 0
    return fields


def to_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {name.partition(" ")[2]: to_json(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [to_json(inner) for inner in value]
    return base64.b64encode(value).decode() if isinstance(value, bytes) else value


class Reply:
    """A message in either encoding."""

    def __init__(self, content: bytes | dict[str, Any]) -> None:
        self._fields: dict[Any, Any] = from_protobuf(content) if isinstance(content, bytes) else content
        self._is_json = not isinstance(content, bytes)

    def all(self, name: str) -> list[Any]:
        number, _, text = name.partition(" ")
        found = self._fields.get(text if self._is_json else int(number), [])
        return found if isinstance(found, list) else [found]

    def number(self, name: str) -> int:
        return int(next(iter(self.all(name)), 0))

    def octets(self, name: str) -> bytes:
        found = next(iter(self.all(name)), b"")
        return base64.b64decode(found) if self._is_json else bytes(found)
