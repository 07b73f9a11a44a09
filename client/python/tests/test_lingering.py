"""The asyncio client's calls, between which grpcio's thread lingers."""

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest

from fake import FakeHost
from godwit import AsyncClient, _calls
from godwit._block import call_in
from godwit.store.v1 import store_pb2 as pb
from support import TIMEOUT_S, eventually

# Less than an attempt's share of `TIMEOUT_S`.
PROMPT_S = 30


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeHost]:
    monkeypatch.setattr(_calls, "LINGER_S", TIMEOUT_S)
    host = FakeHost(1)
    yield host
    host.stop()


def test_calls_that_follow_one_another_share_a_thread(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def note(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
        threads.add(threading.current_thread())
        call_in(loop, function)

    async def work() -> None:
        async with AsyncClient(host.endpoint, timeout=TIMEOUT_S) as db, asyncio.timeout(PROMPT_S):
            for _ in range(50):
                await db.put("a", "")
                await asyncio.sleep(0.001)

    threads: set[threading.Thread] = set()
    monkeypatch.setattr(_calls, "call_in", note)
    asyncio.run(work())
    assert len(threads) < 25  # A call that ends before it has its callback does not linger.


def test_streams_and_overlapping_calls_do_not_wait_for_it(host: FakeHost) -> None:
    async def work() -> None:
        async with AsyncClient(host.endpoint, timeout=TIMEOUT_S) as db, asyncio.timeout(PROMPT_S):
            await db.put("a", "")
            async with db.observe("a") as leaders:
                assert await anext(leaders)
            host.stalls = True
            earlier = asyncio.create_task(db.put("a", ""))
            await asyncio.to_thread(eventually, lambda: host.puts == 2)
            await db._transport.call(lambda stub: stub.Features, pb.FeaturesRequest())  # It does not stall.
            host.stalls = False
            await earlier

    asyncio.run(work())
