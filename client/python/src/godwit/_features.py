"""The features that a request needs. An older host would ignore their fields without an error.

The request id of a lock's release is not among them, so that an unfinished upgrade keeps no lock from being
released.
"""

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
READS = pb.GetRequest, pb.ScanRequest, pb.EntityGetRequest, pb.EntityScanRequest


def needed_by(request: Message) -> set[str]:
    if isinstance(request, pb.EntityRequest | pb.EntityMoveRequest) and request.request_id:
        return {VERSION_8, RETRY_OUTCOMES}
    if isinstance(request, pb.ReadRequest | pb.CommitRequest):
        return {VERSION_8, COMMIT}
    if isinstance(request, pb.WatchRequest) and request.from_start:
        return {VERSION_8, STREAMS}
    if isinstance(request, pb.EntityChangesRequest):
        return {VERSION_8, ENTITY_CHANGES}
    if isinstance(request, READS) and request.HasField("read"):
        return {VERSION_8, READ_MODES}
    if _appends(request):
        return {VERSION_8, APPEND}
    return {VERSION_8}


def _appends(request: Message) -> bool:
    if isinstance(request, pb.TxnRequest):
        return any(each.HasField("append") for each in (*request.success, *request.failure))
    if isinstance(request, pb.EntityTxnRequest):
        return any(each.operation.HasField("append") for each in (*request.success, *request.failure))
    return isinstance(request, pb.AppendRequest | pb.EntityAppendRequest)
