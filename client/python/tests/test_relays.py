"""The blocking client's calls, whose first attempts block in threads of their own."""

import inspect
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import pytest

from fake import FakeHost
from godwit import Client, ClosedError, _connection, _failover, _relay
from godwit._routes import Routes
from godwit.testing import DevCluster
from support import TIMEOUT_S, eventually

# Less than an attempt's share of `TIMEOUT_S`.
PROMPT_S = 30


@pytest.fixture
def host() -> Iterator[FakeHost]:
    host = FakeHost(1)
    yield host
    host.stop()


def warm_up(client: Client) -> None:
    """The first calls check the host's version, and start a relay."""
    client.put("a", "")
    eventually(lambda: any(thread.name == _relay.RELAY_NAME for thread in threading.enumerate()))
    client.put("a", "")


def test_a_call_at_a_known_host_needs_no_event_loop(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    warm_up(db)
    with monkeypatch.context() as patch:
        patch.delattr("godwit._background.run")
        patch.delattr("godwit._blocking.run")
        assert db.put("a", "1")
        db.transact(lambda tx: tx.put("z", tx.get("a") or ""))
        assert [pair.value for pair in db.scan("z")] == [b"1"]


def test_a_retry_in_the_loop_keeps_the_request_id(host: FakeHost) -> None:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        warm_up(client)
        host.details = [("TIMEOUT", "here", "true")]
        assert client.put("a", "") == 1
    assert host.request_ids[-1] == host.request_ids[-2] != host.request_ids[-3]


def test_threads_share_no_lane(host: FakeHost, pool: ThreadPoolExecutor) -> None:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        warm_up(client)
        host.request_ids.clear()
        assert set(pool.map(lambda _: client.put("a", ""), range(400))) == {1}
    lanes: dict[str, list[int]] = {}
    for _, name, number, _ in (request_id.split("/") for request_id in host.request_ids):
        lanes.setdefault(name, []).append(int(number))
    assert len(lanes) <= 8
    assert all(numbers == list(range(numbers[0], numbers[-1] + 1)) for numbers in lanes.values())


def test_threads_may_refresh_the_routes_at_once(pool: ThreadPoolExecutor) -> None:
    def overtake(frame: FrameType, event: str, argument: object) -> Any:
        """Before each line, another thread runs that has found the lookup due too."""
        if event == "line" and routes._lookup_due:
            routes._lookup_due = 0.0
            if routes._lookup and routes._lookup.is_alive():
                routes._lookup.join()
            pool.submit(routes.refresh).result(PROMPT_S)
        return overtake if frame.f_code is Routes.refresh.__code__ else None

    routes, previous = Routes("127.0.0.1:7420"), sys.gettrace()
    sys.settrace(overtake)
    try:
        routes.refresh()
    finally:
        sys.settrace(previous)


def test_a_blocked_call_leaves_a_host_that_was_cut_off_while_the_client_was_idle(
    host: FakeHost, pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def tick(failover: Any) -> None:
        original(failover)
        ticks.append(failover)

    ticks: list[object] = []
    original, spare = _failover.Failover._tick, FakeHost(2)
    monkeypatch.setattr(_failover.Failover, "_tick", tick)
    monkeypatch.setattr(_connection, "HEALTH_TIMEOUT_S", PROMPT_S)
    with Client([host.endpoint, spare.endpoint], timeout=TIMEOUT_S) as client:
        warm_up(client)
        ticks.clear()
        eventually(lambda: client._async._transport._failover in ticks)
        host.cut_off()
        assert pool.submit(client.put, "a", "").result(PROMPT_S) == 2
        assert spare.checks, "the call did not move before it had failed"
    spare.stop()


def test_closing_the_client_ends_a_blocked_call(host: FakeHost, pool: ThreadPoolExecutor) -> None:
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        warm_up(client)
        host.stalls = True
        putting = pool.submit(client.put, "a", "")
        eventually(lambda: host.puts == 3)
    error = putting.exception(PROMPT_S)
    assert isinstance(error, ClosedError)
    assert error.maybe_applied


def test_a_call_goes_on_if_its_connection_closes_before_it_is_sent(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def choose_and_close(failover: Any) -> Any:
        connection = original(failover)
        assert connection
        connection.close()
        return connection

    original = _failover.Failover.choose_in_relay
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        warm_up(client)
        monkeypatch.setattr(_failover.Failover, "choose_in_relay", choose_and_close)
        assert client.put("a", "") == 1


@pytest.mark.parametrize("block", ["with db", "if db"])
def test_ctrl_c_ends_a_program_whose_call_is_blocked(host: FakeHost, block: str) -> None:
    program = f"""if True:
        import godwit, signal, sys
        signal.signal(signal.SIGINT, signal.default_int_handler)
        db = godwit.Client(sys.argv[1], timeout={TIMEOUT_S})
        {block}:
            while True:
                db.put("a", "")
    """
    with subprocess.Popen([sys.executable, "-c", program, host.endpoint], stderr=subprocess.PIPE) as process:
        try:
            eventually(lambda: host.puts > 10)
            host.stalls = True
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=PROMPT_S)[1].endswith(b"KeyboardInterrupt\n")
            assert process.returncode == -signal.SIGINT
        finally:
            process.kill()


def test_an_interrupted_move_is_cancelled(host: FakeHost, pool: ThreadPoolExecutor) -> None:
    def interrupt() -> None:
        eventually(lambda: host.moves)
        signal.pthread_kill(main, signal.SIGUSR1)

    main, previous = threading.get_ident(), signal.signal(signal.SIGUSR1, signal.default_int_handler)
    with Client(host.endpoint, timeout=TIMEOUT_S) as client:
        warm_up(client)
        host.stalls = True
        pool.submit(interrupt)
        with pytest.raises(KeyboardInterrupt):
            client.entity("users", "ann").move_to("eu", timeout=3_600)
        signal.signal(signal.SIGUSR1, previous)
        eventually(lambda: not client._async._transport._failover._current.calls)


def test_blocked_calls_delay_no_others(host: FakeHost, db: Client) -> None:
    count = 2 * _relay.RELAYS_MAX + 8  # A call that starts a relay does not use it.
    with ThreadPoolExecutor(count + 1) as pool, Client(host.endpoint, timeout=TIMEOUT_S) as client:
        warm_up(client)
        host.stalls = True
        calls, started = client._async._transport._failover._current.calls, list[object]()
        for _ in range(count):
            started.append(pool.submit(client.put, "a", ""))
            eventually(lambda: len(calls) == len(started))
        assert pool.submit(db.put, "a", "").result(PROMPT_S)
    assert sum(thread.name == _relay.RELAY_NAME for thread in threading.enumerate()) <= _relay.RELAYS_MAX


def test_blocking_methods_do_not_pass_for_coroutines() -> None:
    assert not inspect.iscoroutinefunction(inspect.unwrap(Client.delete))
    assert list(inspect.signature(Client.delete).parameters) == ["self", "key"]


def test_a_forked_process_has_its_own_relays(godwit_cluster: DevCluster) -> None:
    program = f"""if True:
        import godwit, os, signal, sys
        def work():
            with godwit.Client(sys.argv[1], timeout={TIMEOUT_S}) as db:
                for _ in range(10):
                    db.put("a", "")
        work()
        if os.fork() == 0:
            signal.alarm({PROMPT_S})
            work()
            os._exit(0)
        sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
    """
    assert subprocess.call([sys.executable, "-c", program, godwit_cluster.endpoints[0]]) == 0
