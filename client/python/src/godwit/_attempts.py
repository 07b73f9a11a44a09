"""The attempts of one transaction, and when its outcome is final.

A read may be stale, so no outcome that rests on it reaches the caller before a Commit has accepted its proof.
After a conflict, a ticket keeps the transaction's place in the hosts' queues.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from ._errors import (
    AccessError,
    ConflictError,
    InvalidError,
    LeaseExpiredError,
    OutOfRangeError,
    PreconditionError,
    UnsupportedError,
)
from ._function import Run, refuse_within_function
from ._transaction import AsyncTransaction, Attempt
from .store.v1 import store_pb2 as pb

if TYPE_CHECKING:
    from ._client import AsyncClient

# Even after the timeout. The last reads at one instant, so it fails only if it reads other keys.
READER_ATTEMPTS_MIN = 3
# A host can refuse a commit for its writes, without having validated its reads.
REFUSALS = (
    AccessError,
    InvalidError,
    LeaseExpiredError,
    OutOfRangeError,
    PreconditionError,
    UnsupportedError,
)


class Attempts:
    def __init__(self, client: AsyncClient) -> None:
        refuse_within_function(client._transport.root, "`transact`")
        self._client = client
        self._deadline = time.monotonic() + client._transport.timeout
        self._ticket = b""
        self._count = 0

    def begin(self) -> AsyncTransaction:
        self._count += 1
        return AsyncTransaction(Attempt(self._client, Run(self._client._transport.root), self._ticket))

    async def commit(self, tx: AsyncTransaction) -> bool:
        """Returns False if the function has to run again."""
        writes = tx._all_writes()
        try:
            response = await self._send(tx._attempt, writes)
        except REFUSALS as error:
            # After a commit that may have been applied, another attempt could apply the writes twice.
            if not writes or error.maybe_applied or await self.abort(tx):
                raise
            return False
        if response.committed:
            tx._note_appended(response.appended_keys)
        else:
            await self._wait_for_turn(tx._attempt, response.ticket, 1 if writes else READER_ATTEMPTS_MIN)
        return response.committed

    async def abort(self, tx: AsyncTransaction) -> bool:
        """Returns whether the reads were valid. If not, they may have caused the error."""
        response = await self._send(tx._attempt, [])
        if not response.committed:
            await self._wait_for_turn(tx._attempt, response.ticket, READER_ATTEMPTS_MIN)
        return response.committed

    async def _send(self, attempt: Attempt, writes: list[pb.Write]) -> pb.CommitResponse:
        if not (attempt.proofs or writes):
            return pb.CommitResponse(committed=True)
        request = pb.CommitRequest(
            proofs=attempt.proofs, writes=writes, ticket=attempt.ticket, passive_entities=[*attempt.passive]
        )
        return await self._client._transport.call(lambda stub: stub.Commit, request)

    async def _wait_for_turn(self, failed: Attempt, ticket: bytes, attempts_min: int) -> None:
        if self._count >= attempts_min and time.monotonic() >= self._deadline:
            raise ConflictError("the keys that the transaction read kept changing until the timeout")
        request = pb.ReadRequest(ticket=ticket, passive_entities=[*failed.passive])
        self._ticket = (await self._client._transport.call(lambda stub: stub.Read, request)).ticket
