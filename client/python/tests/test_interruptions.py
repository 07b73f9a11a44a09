"""Blocks end wherever a cancellation or a signal handler's exception strikes."""

import asyncio
import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Any

import pytest

from fake import FakeHost
from godwit import AsyncClient, Client, ClosedError
from godwit.testing import DevCluster
from support import TIMEOUT_S, Proxy, eventually

# Longer than any wait, so that only a release frees a lock.
TTL_S = 3_600


class SignalError(TimeoutError):
    """A task runner's time limit."""


@contextmanager
def strike(step: int, caught: list[BaseException], suffix: str = "") -> Iterator[None]:
    """Raises at the `step`th point where a signal handler can run, in files that end with `suffix`.

    Like a task runner it keeps the exception, whose traceback refers to the interrupted frames.
    """
    steps = itertools.count()

    def profile(frame: FrameType, event: str, argument: object) -> None:
        file = frame.f_code.co_filename
        is_step = event in ("call", "c_return") and file != __file__ and file.endswith(suffix)
        if is_step and next(steps) == step:
            caught.append(SignalError())
            raise caught[-1]

    with suppress(SignalError):
        try:
            sys.setprofile(profile)
            yield
        finally:
            sys.setprofile(None)


def is_closed(read: Callable[[], object]) -> bool:
    with suppress(TimeoutError):
        try:
            read()
        except (ClosedError, StopIteration):
            return True
    return False


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["lock", "cache", "watch"])
def test_a_signal_at_any_step_ends_a_block(db: Client, kind: str) -> None:
    blocks: dict[str, Callable[[], Any]] = {
        "lock": lambda: db.lock(f"a{step}", ttl=TTL_S),
        "cache": lambda: db.cache("z"),
        "watch": lambda: db.watch("z"),
    }
    has_ended: dict[str, Callable[[Any], bool]] = {
        "lock": lambda lock: not lock.held,
        "cache": lambda cache: is_closed(cache.copy),
        "watch": lambda watch: is_closed(lambda: watch.next(0.01)),
    }
    caught: list[BaseException] = []
    values = []
    for step in itertools.count():
        block = blocks[kind]()
        with strike(step, caught):
            with block as value:
                values.append(value)
            sys.setprofile(None)
        if len(caught) <= step:
            break
    assert len(caught) > 10
    eventually(lambda: all(map(has_ended[kind], values)) and db.count("a") == 0)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_signal_at_any_step_ends_an_async_lock(db: Client, godwit_cluster: DevCluster) -> None:
    async def main() -> None:
        caught: list[BaseException] = []
        async with AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S) as client:
            for step in itertools.count():
                block = client.lock(f"a{step}", ttl=TTL_S)
                with strike(step, caught, "_block.py"):
                    async with block:
                        pass
                if len(caught) <= step:
                    break
            assert len(caught) > 5
            await asyncio.to_thread(eventually, lambda: db.count("a") == 0)

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_signal_at_any_step_of_a_call_stops_no_others(db: Client, pool: ThreadPoolExecutor) -> None:
    caught: list[BaseException] = []
    for step in itertools.count():
        assert pool.submit(db.put, "a", "").result(TIMEOUT_S)
        with strike(step, caught):
            db.put("a", "")
            sys.setprofile(None)
        if len(caught) <= step:
            break
    assert len(caught) > 10


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_signal_during_a_read_skips_no_event(db: Client) -> None:
    caught: list[BaseException] = []
    with db.watch() as changes:
        for step in itertools.count():
            db.transact(lambda tx: [tx.put(key, "") for key in "ab"])
            keys: list[bytes] = []
            with strike(step, caught):
                while len(keys) < 2:
                    keys += [changes.next(TIMEOUT_S).key]
                    assert changes.resume_token
                sys.setprofile(None)
            while len(keys) < 2:
                keys += [changes.next(TIMEOUT_S).key]
            assert keys == [b"a", b"b"]
            if len(caught) <= step:
                break
    assert len(caught) > 10


@pytest.mark.parametrize("stage", ["taking", "holding", "releasing"])
@pytest.mark.parametrize("ending", ["close", "exit"])
def test_repeated_cancellations_leave_no_lock(
    db: Client, godwit_cluster: DevCluster, proxy: Proxy, stage: str, ending: str
) -> None:
    async def request(client: AsyncClient, reached: asyncio.Event) -> None:
        async with client.lock("a", ttl=TTL_S):
            proxy.down = True  # The release needs a second attempt.
            reached.set()
            if stage == "holding":
                await asyncio.sleep(TTL_S)

    async def main() -> None:
        client = AsyncClient([proxy.endpoint, *godwit_cluster.endpoints], timeout=TIMEOUT_S)
        reached = asyncio.Event()
        await client.get("a")
        task = asyncio.create_task(request(client, reached))
        if stage == "taking":
            await asyncio.sleep(0)
            eventually(lambda: db.get("a"))  # Stops the loop, so the task does not learn of it.
        else:
            await reached.wait()
        while task.cancel():
            await asyncio.sleep(0)
        assert task.cancelled()
        if ending == "close":
            await client.close()

    asyncio.run(main())
    assert db.count("a") == 0


def test_a_waiter_gives_up_a_place_that_is_not_yet_committed() -> None:
    async def main() -> None:
        async with AsyncClient(host.endpoint, timeout=TIMEOUT_S) as client:
            waiter = asyncio.create_task(client.lock("a").__aenter__())
            await asyncio.to_thread(eventually, lambda: host.place == "proposed")
            waiter.cancel()
            await asyncio.wait([waiter])

    host = FakeHost(0)
    asyncio.run(main())
    host.stop()
    assert host.place == "none"


def test_a_program_that_ends_during_a_release_completes_it(db: Client, godwit_cluster: DevCluster) -> None:
    program = f"""if True:
        import godwit, sys
        def profile(frame, event, argument):
            if event == "call" and frame.f_code.co_name == "__exit__":
                raise KeyboardInterrupt
        try:
            with godwit.Client(sys.argv[1], timeout={TIMEOUT_S}).lock("a", ttl={TTL_S}):
                sys.setprofile(profile)
        except KeyboardInterrupt as error:
            kept = error
            sys.exit(3)
    """
    assert subprocess.call([sys.executable, "-c", program, godwit_cluster.endpoints[0]]) == 3
    assert db.get("a") is None


def test_a_lock_outlasts_the_lookup_of_its_exit(db: Client) -> None:
    block = db.lock("a", ttl=TTL_S)
    assert hasattr(block, "__exit__")
    with ExitStack() as stack:
        lock = stack.enter_context(block)
        assert hasattr(block, "__exit__")
        with pytest.raises(RuntimeError, match="only once"), block:
            pass
        assert db.leader("a")
        assert lock.held
    assert db.leader("a") is None


def test_a_lock_decorates_a_coroutine(db: Client, godwit_cluster: DevCluster) -> None:
    async def main() -> None:
        async with AsyncClient(godwit_cluster.endpoints, timeout=TIMEOUT_S) as client:
            locked: Any = client.lock("a", ttl=TTL_S)
            leader = locked(client.leader)
            assert (await leader("a")).token < (await leader("a")).token

    asyncio.run(main())


def test_a_lock_decorates_a_function(db: Client) -> None:
    locked: Any = db.lock("a", ttl=TTL_S)
    leader = locked(db.leader)
    assert leader("a").token < leader("a").token


def test_a_cancelled_waiter_does_not_wait_for_silent_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        client = AsyncClient(host.endpoint, timeout=TIMEOUT_S)
        waiter = asyncio.create_task(client.lock("a").__aenter__())
        await asyncio.to_thread(eventually, lambda: host.place == "proposed")
        host.stalls = True
        waiter.cancel()
        began = time.monotonic()
        await asyncio.wait([waiter])
        assert time.monotonic() - began < TIMEOUT_S / 2
        host.heal()
        await asyncio.to_thread(eventually, lambda: host.place == "none")
        await client.close()

    monkeypatch.setattr("godwit._block.CLEANUP_WAIT_MAX_S", 0.1)
    host = FakeHost(0)
    asyncio.run(main())
    host.stop()
