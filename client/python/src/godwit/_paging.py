"""Scans of plain keys, an entity or a collection, and lists of entities, page by page."""

import math
import time
from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

from ._transport import Transport
from ._types import CollectionPair, KeyValue, Location, decode_location, decode_pair, encode, snapshot_token
from .store.v1 import store_pb2 as pb

PAGE_PAIRS_MAX = 1_000
# A host reads a larger page of a collection in parallel.
COLLECTION_PAGES_MAX = 32
# A page should be fetched and used in this time, since only requests keep a snapshot.
PAGE_TIME_S = 3.0


class Page(NamedTuple):
    pairs: Iterator[KeyValue]
    """Decoded on demand, since a page of new objects would start the garbage collector."""
    resume_token: bytes
    """For an entity's `changes`."""


async def pages(
    transport: Transport, request: pb.ScanRequest | pb.EntityScanRequest, limit: int | None
) -> AsyncIterator[Page]:
    """Advances `request`."""
    wanted = pairs_wanted(limit)
    while wanted > 0:
        request.limit = int(min(wanted, PAGE_PAIRS_MAX))
        if isinstance(request, pb.ScanRequest):
            plain = await transport.call(lambda stub: stub.Scan, request)
            pairs, bound, resume_token = plain.pairs, plain.next, b""
        else:
            own = await transport.call(lambda stub: stub.EntityScan, request)
            pairs, bound, resume_token = own.pairs, own.next, own.resume_token
        wanted -= len(pairs)
        yield Page(map(decode_pair, pairs), resume_token)
        if not bound:
            return
        if request.reverse:
            request.end = bound
        else:
            request.start = bound


async def collection_pages(
    transport: Transport, collection: str, start: str, limit: int | None, snapshot: bytes | None
) -> AsyncIterator[list[CollectionPair]]:
    request = pb.CollectionScanRequest(
        collection=collection, start=encode(start), snapshot=snapshot_token(snapshot)
    )
    wanted, pages = pairs_wanted(limit), 1.0
    while wanted > 0:
        request.limit, began = int(min(wanted, pages * PAGE_PAIRS_MAX)), time.monotonic()
        page = await transport.call(lambda stub: stub.CollectionScan, request)
        wanted -= len(page.pairs)
        yield [CollectionPair(each.id, decode_pair(each.pair)) for each in page.pairs]
        if not page.next:
            return
        request.start = page.next
        fitting = len(page.pairs) * PAGE_TIME_S / max(time.monotonic() - began, 0.001) / PAGE_PAIRS_MAX
        pages = min(max(fitting, 1), 8 * pages, COLLECTION_PAGES_MAX)


async def location_pages(transport: Transport, collection: str, start: str) -> AsyncIterator[list[Location]]:
    while True:
        request = pb.EntityListRequest(collection=collection, start=start)
        page = await transport.call(lambda stub: stub.EntityList, request)
        yield [decode_location(location) for location in page.entities]
        if not (start := page.next):
            return


def pairs_wanted(limit: int | None) -> float:
    if limit is not None and limit < 0:
        raise ValueError(f"limit must be at least 0, not {limit}")
    return math.inf if limit is None else limit
