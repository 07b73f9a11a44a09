"""A relay to a real host, at which a first attempt's reads come from a home that has been deposed."""

import functools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from godwit.store.v1 import store_pb2 as pb
from support import TIMEOUT_S

SERVICE = "godwit.store.v1.Store"
METHODS = "Get", "Scan", "EntityGet", "EntityScan", "Read", "Commit", "Features"


class StaleHost:
    """Gives each `Read` without a ticket the answer that it gave to the same request first."""

    def __init__(self, target: str) -> None:
        self.requests: list[Any] = []
        self.answers: dict[tuple[str, bytes], bytes] = {}
        self.before: Callable[[Any, grpc.ServicerContext], object] = lambda request, context: None
        """Runs before each request is answered, and can delay or refuse it."""
        self._channel = grpc.insecure_channel(target, [("grpc.max_receive_message_length", -1)])
        methods: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            name: grpc.unary_unary_rpc_method_handler(functools.partial(self._relay, name))
            for name in METHODS
        }
        handler = grpc.method_handlers_generic_handler(SERVICE, methods)
        self._server = grpc.server(ThreadPoolExecutor(128), [handler])
        self.endpoint = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait()
        self._channel.close()

    def calls(self) -> list[str]:
        """The methods that were called. `Turn` is a `Read` that only waits, and `?` marks a stale one."""
        return [_name(request) + "?" * _may_be_stale(request) for request in self.requests]

    def _relay(self, method: str, encoded: bytes, context: grpc.ServicerContext) -> bytes:
        request = getattr(pb, f"{method}Request").FromString(encoded)
        if method != "Features":
            self.requests.append(request)
            self.before(request, context)
        if (method, encoded) in self.answers:
            return self.answers[method, encoded]
        call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = self._channel.unary_unary(f"/{SERVICE}/{method}")
        try:
            answer = call(encoded, timeout=TIMEOUT_S)
        except grpc.RpcError as error:
            context.set_trailing_metadata(tuple(list[Any](error.trailing_metadata())))
            context.abort(error.code(), error.details() or "")
        if _may_be_stale(request):
            self.answers[method, encoded] = answer
        return answer


def _name(request: Any) -> str:
    is_turn = isinstance(request, pb.ReadRequest) and not request.reads
    return "Turn" if is_turn else str(request.DESCRIPTOR.name.removesuffix("Request"))


def _may_be_stale(request: Any) -> bool:
    if isinstance(request, pb.ReadRequest):
        return not request.ticket
    return getattr(request, "unconfirmed", False)
