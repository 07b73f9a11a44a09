"""The choice of a host. Calls start on the current connection, which changes for four reasons:

- A call fails on it and succeeds on another. A call that fails everywhere, as when its shard is down, moves
  no other calls, since entities would follow them to another region.
- Its host fails a health check, and that of a new connection passes.
- The host of a preferred route is ready again.
- The TLS files have changed. Calls in progress and streams stay on the old connection while it lasts.

Health is checked once a second, and only while a call waits or the client is away from its first route. The
timer runs in between too, since a relay cannot start it. Only the event loop changes the connections.
"""

import asyncio
import math
import time
import weakref
from collections import defaultdict
from collections.abc import Sequence

from . import _relay
from ._connection import Connection, Health
from ._credentials import Credentials
from ._routes import Route, Routes

CHECK_INTERVAL_S = 1.0
# Calls that fail in quick succession share a new connection.
RECONNECT_INTERVAL_S = 0.5
# A load balancer may pass a new connection to the same host.
CANDIDATES_MIN = 3
# A silent candidate must not delay the move to a ready one.
STRAGGLER_WAIT_S = 0.5
HOLD_DOWN_MIN_S = 2.0
HOLD_DOWN_MAX_S = 30.0


class HoldDown:
    """Delays the return to a route. The delay doubles while its host is ready and yet fails calls."""

    def __init__(self) -> None:
        self.until = -math.inf
        self._delay = HOLD_DOWN_MIN_S

    def restart(self) -> None:
        self._delay = HOLD_DOWN_MIN_S
        self.until = time.monotonic() + self._delay

    def extend(self) -> None:
        is_relapse = time.monotonic() < self.until + HOLD_DOWN_MAX_S
        self._delay = min(2 * self._delay, HOLD_DOWN_MAX_S) if is_relapse else HOLD_DOWN_MIN_S
        self.until = time.monotonic() + self._delay


class Failover:
    """The connections of `owner`. They close with it, also if it is only garbage collected."""

    def __init__(self, owner: object, routes: Routes, credentials: Credentials | None) -> None:
        self.routes = routes
        self.closed = False
        self._owner = weakref.ref(owner)
        self._credentials = credentials
        self._files = credentials._files if credentials else None
        self._open: set[Connection] = set()
        self._current = self._connect(routes.all()[0])
        self._spares: dict[Route, Connection] = {}
        self._hold_downs: defaultdict[Route, HoldDown] = defaultdict(HoldDown)
        self._monitored_in: asyncio.AbstractEventLoop | None = None
        self._checking: asyncio.Task[None] | None = None

    def close(self) -> None:
        self.closed = True
        while self._open:
            self._open.pop().close()

    def choose(self, failed: Sequence[Connection]) -> Connection:
        """The connection for a call's next attempt, which must start before the next `await`."""
        if self._monitored_in is not asyncio.get_running_loop():
            self._monitored_in = asyncio.get_running_loop()
            self._schedule()
        self._poll()
        if self._has_old_files(self._current):
            self._current = self._connect(self._current.route)
        if self._current not in failed:
            return self._current
        route = self.routes.after(failed[-1].route)
        spare = self._spares.get(route)
        if (
            spare is None
            or spare not in self._open
            or self._has_old_files(spare)
            or (spare in failed and time.monotonic() > spare.opened_at + RECONNECT_INTERVAL_S)
        ):
            spare = self._spares[route] = self._connect(route)
        return spare

    def choose_in_relay(self) -> Connection | None:
        """The connection for a blocking attempt, unless something is left for the loop to do first."""
        if _relay.current.has_blocked or self._monitored_in is not _relay.current.loop:
            return None
        self._poll()
        connection = self._current
        return connection if connection.is_recent and not self._has_old_files(connection) else None

    def note_success(self, connection: Connection, failed: Sequence[Connection]) -> None:
        if self._current in failed and connection in self._open:
            for route in {each.route for each in failed} - {connection.route}:
                self._hold_downs[route].extend()
            self._current = connection
            self._spares.pop(connection.route, None)

    def is_superseded(self, connection: Connection) -> bool:
        """Does not wait for the next poll, since a certificate may be revoked right after its renewal."""
        if self._files:
            self._files.reload()
        return self._has_old_files(connection)

    def _poll(self) -> None:
        self.routes.refresh()
        if self._files:
            self._files.poll()

    def _has_old_files(self, connection: Connection) -> bool:
        return self._files is not None and connection.tls is not self._files.latest

    def _connect(self, route: Route) -> Connection:
        connection = Connection(route, self._credentials)
        self._open.add(connection)
        return connection

    def _schedule(self) -> None:
        """A timer, since a sleeping task would be reported if its loop closed before the client."""
        if self._monitored_in is (loop := asyncio.get_running_loop()):
            loop.call_later(CHECK_INTERVAL_S, self._tick)

    def _tick(self) -> None:
        if self.closed or self._owner() is None:
            self.close()
            return
        self._disconnect([each for each in self._open if not each.calls])
        if self.routes.before(self._current.route) or any(each.calls for each in self._open):
            self.routes.refresh()
            self._checking = asyncio.create_task(self._check())
            self._checking.add_done_callback(lambda _: self._schedule())
        else:
            self._schedule()

    async def _check(self) -> None:
        current, used = self._current, list(self._open)
        health = dict(zip(used, await asyncio.gather(*(each.check() for each in used)), strict=True))
        if self.closed:
            return
        if health[current] is Health.READY:
            found = await self._find_preferred(current.route)
        elif (found := await self._find_any()) is None:
            return
        if found and self._current is current:
            self._current = found
        # Their calls continue at once on a ready host. A silent connection may only be busy.
        self._disconnect([each for each in used if health[each] is Health.UNREADY])

    async def _find_preferred(self, current: Route) -> Connection | None:
        ready = await self._probe(self.routes.before(current))
        return next((each for each in ready if self._hold_downs[each.route].until <= time.monotonic()), None)

    async def _find_any(self) -> Connection | None:
        routes = self.routes.all()
        return next(iter(await self._probe(routes * math.ceil(CANDIDATES_MIN / len(routes)))), None)

    async def _probe(self, routes: list[Route]) -> list[Connection]:
        """New connections to those of the routes whose hosts are ready."""
        checks = {asyncio.create_task(each.check()): each for each in map(self._connect, routes)}
        pending = set(checks)
        ready: list[Connection] = []
        while pending and not ready:
            _, pending = await asyncio.wait(pending, timeout=STRAGGLER_WAIT_S)
            ready = [
                each for check, each in checks.items() if check.done() and check.result() is Health.READY
            ]
        for check, candidate in checks.items():
            check.cancel()
            if candidate not in ready:
                self._hold_downs[candidate.route].restart()
        return ready

    def _disconnect(self, connections: list[Connection]) -> None:
        for connection in self._open.intersection(connections) - {self._current}:
            self._open.remove(connection)
            connection.close()
