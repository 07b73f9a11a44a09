"""The features that a request needs. An older host would ignore their fields without an error.

The request id of a lock's release is not among them, so that an unfinished upgrade keeps no lock from being
released.
"""

from typing import Any

from google.protobuf.message import Message

from .store.v1 import store_pb2 as pb

VERSION_8 = "passive"
"""The last feature of cluster version 8, below which this client does not work."""
RETRY_OUTCOMES = "retry_outcomes"
APPEND = "append"
ENTITY_CHANGES = "entity_changes"
READ_MODES = "read_modes"
COMMIT = "commit"
STREAMS = "streams"
ORIGIN = "origin"
LANES = "lanes"
READS = {pb.GetRequest, pb.ScanRequest, pb.EntityGetRequest, pb.EntityScanRequest}
ALWAYS: dict[type[Message], str] = {
    pb.ReadRequest: COMMIT,
    pb.CommitRequest: COMMIT,
    pb.EntityChangesRequest: ENTITY_CHANGES,
    pb.AppendRequest: APPEND,
    pb.EntityAppendRequest: APPEND,
}
TXNS = {pb.TxnRequest, pb.EntityTxnRequest}
MOVES = {pb.EntityRequest, pb.EntityMoveRequest}


def needed_by(request: Any) -> str:
    """What it needs besides `VERSION_8`, or else that. A failing `isinstance` of a message is slow."""
    kind = type(request)
    if kind in READS and request.HasField("read"):
        return READ_MODES
    if kind in MOVES and request.request_id:
        return RETRY_OUTCOMES
    if kind is pb.WatchRequest and request.from_start:
        return STREAMS
    if kind in TXNS and "append" in kinds_of_operations(request):
        return APPEND
    return ALWAYS.get(kind, VERSION_8)


def kinds_of_operations(txn: pb.TxnRequest | pb.EntityTxnRequest) -> set[str | None]:
    steps: list[Message] = [*txn.success, *txn.failure]
    operations = (step.operation if isinstance(step, pb.EntityOperation) else step for step in steps)
    return {operation.WhichOneof("kind") for operation in operations}
