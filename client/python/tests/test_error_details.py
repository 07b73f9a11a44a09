"""What the client concludes from the details of a host's errors."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from fake import FakeHost
from godwit import Client, GodwitError, PreconditionError, UnavailableError, UnsupportedError
from godwit.testing import dev_cluster
from support import TIMEOUT_S, eventually, kill

NO_QUORUM = "NO_QUORUM", "here", "false"
UNKNOWN_OUTCOME = "UNKNOWN_OUTCOME", "here", "true"
FINAL = "OF_A_LATER_RELEASE", "no", "false"


@pytest.fixture
def host() -> Iterator[FakeHost]:
    host = FakeHost(1)
    yield host
    host.stop()


def test_an_error_has_the_hosts_reason(db: Client) -> None:
    db.put("a", "text")
    with pytest.raises(PreconditionError) as raised:
        db.add("a")
    assert (raised.value.reason, raised.value.maybe_applied) == ("NOT_A_NUMBER", False)


@pytest.mark.parametrize(("first", "maybe_applied"), [(NO_QUORUM, False), (UNKNOWN_OUTCOME, True)])
def test_the_details_decide_on_retries_and_doubt(
    host: FakeHost, first: tuple[str, str, str], maybe_applied: bool
) -> None:
    host.details = [first, NO_QUORUM, FINAL]
    with Client(host.endpoint, timeout=TIMEOUT_S) as client, pytest.raises(GodwitError) as raised:
        client.put("a", "")
    assert (host.puts, raised.value.reason, raised.value.maybe_applied) == (3, FINAL[0], maybe_applied)


def test_a_queued_lock_needs_no_other_call(host: FakeHost) -> None:
    host.details, host.grants_ms = [("STILL_QUEUED", "here", "false")] * 3, 3_600_000
    with Client(host.endpoint, timeout=TIMEOUT_S) as client, client.lock("a", ttl=3_600) as lock:
        assert (lock.token, lock.held, host.details) == (7, True, [])


def test_a_lock_with_little_time_left_is_renewed_before_its_block(host: FakeHost) -> None:
    host.grants_ms = 1_000
    with Client(host.endpoint) as client, pytest.raises(UnsupportedError), client.lock("a", ttl=3_600):
        pytest.fail("the block began")


def test_a_waiter_learns_of_a_lost_quorum(tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--hosts=3") as cluster, Client(cluster.endpoints[0], timeout=3) as client:
        eventually(lambda: client.put("b", ""))
        for endpoint in cluster.endpoints[1:]:
            kill(cluster, endpoint)
        with pytest.raises(UnavailableError) as raised, client.lock("a"):
            pass
    assert raised.value.reason != "STILL_QUEUED"
