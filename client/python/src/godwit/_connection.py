"""One gRPC channel, and the health of the host behind it.

Calls use grpcio's futures, whose channels, unlike those of `grpc.aio`, are not bound to an event loop. In a
relay they block.
"""

import enum
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

import grpc

from ._calls import Calls, result_of
from ._credentials import Credentials
from ._errors import GodwitError, UnavailableError, from_status
from ._relay import current
from ._routes import Route
from .store.v1.store_pb2_grpc import StoreStub

T = TypeVar("T")
Request = TypeVar("Request")
Metadata = tuple[tuple[str, str], ...]

HEALTH_TIMEOUT_S = 2
# The encoded `grpc.health.v1.HealthCheckResponse`, which saves a dependency.
NOT_SERVING = b"\x08\x02"
CLOSED = "the connection is closed"
CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Otherwise a new channel shares the old one's TCP connection, and so its host behind a load balancer.
    ("grpc.use_local_subchannel_pool", 1),
    # Watches have no deadline, so only pings end them when their host is silent.
    ("grpc.keepalive_time_ms", 2_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
)


class Health(enum.Enum):
    READY = enum.auto()
    UNREADY = enum.auto()
    SILENT = enum.auto()
    """The host is down, or the link is broken or only busy."""


class Connection:
    """Connects at the first call."""

    def __init__(self, route: Route, credentials: Credentials | None) -> None:
        # The host's certificate names the endpoint, not its addresses.
        authority = [("grpc.default_authority", route.endpoint)] if route.address else []
        target, options = route.address or route.endpoint, [*CHANNEL_OPTIONS, *authority]
        self.tls = credentials and (credentials._files.latest if credentials._files else credentials.tls)
        """The channel keeps these when it reconnects."""
        if self.tls:
            self._channel = grpc.secure_channel(target, self.tls, options)
        else:
            self._channel = grpc.insecure_channel(target, options)
        login = credentials.authorization if credentials else None
        self._metadata = (("authorization", login),) if login else ()
        self.route = route
        self.stub = StoreStub(self._channel)
        self.opened_at = time.monotonic()
        self.is_recent = False
        """The host is known to have the cluster version that this client needs."""
        self.calls = Calls()
        self._is_closed = False

    def close(self) -> None:
        """Calls in progress raise `UnavailableError`."""
        self._is_closed = True
        self.calls.end_lingering()
        self._channel.close()

    async def send(
        self,
        method: "grpc.UnaryUnaryMultiCallable[Request, T]",
        request: Request,
        timeout: float,
        caller: Metadata = (),
    ) -> T:
        """Makes one attempt."""
        if self._is_closed:  # A task that sends starts only after the loop's next turn.
            raise UnavailableError(CLOSED)
        if current.loop:
            return self._send_blocking(method, request, timeout, caller)
        return await self.calls.wait(
            method.future(request, timeout=timeout, metadata=self._metadata + caller)
        )

    async def check(self) -> Health:
        """A host or proxy that refuses the health check counts as ready."""
        try:
            method: grpc.UnaryUnaryMultiCallable[bytes, bytes]
            method = self._channel.unary_unary("/grpc.health.v1.Health/Check")
            status = await result_of(method.future(b"", timeout=HEALTH_TIMEOUT_S))
        except (UnavailableError, ValueError):  # grpcio raises the latter on a closed channel.
            return Health.SILENT
        except GodwitError:
            return Health.READY
        return Health.UNREADY if status == NOT_SERVING else Health.READY

    def _send_blocking(
        self,
        method: "grpc.UnaryUnaryMultiCallable[Request, T]",
        request: Request,
        timeout: float,
        caller: Metadata,
    ) -> T:
        """No variable in an error's frames may hold the login, since error trackers record them."""
        current.has_blocked, relay = True, threading.current_thread()
        self.calls.add(relay)
        try:
            return method(request, timeout=timeout, metadata=self._metadata + caller)
        except grpc.RpcError as error:
            raise from_status(error.with_traceback(None)) from None
        except ValueError as error:
            if self._is_closed:  # By the loop, since this connection was chosen.
                error.__traceback__ = None
                raise UnavailableError(CLOSED) from None
            raise
        finally:
            self.calls.discard(relay)


def settle(outcome: Future[T], receive: Callable[[], T]) -> None:
    """Completes `outcome` with the result of a grpcio call."""
    if outcome.set_running_or_notify_cancel():
        try:
            outcome.set_result(receive())
        except grpc.RpcError as error:
            # The call raises itself. That cycle would leave its finalizer to any thread, where it would
            # discard a signal's exception.
            outcome.set_exception(from_status(error.with_traceback(None)))
        except Exception as error:
            outcome.set_exception(error)
