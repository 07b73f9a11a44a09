"""A fake host, whose faults take effect at once."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from godwit.store.v1 import store_pb2 as pb


class FakeHost:
    """A put returns the host's number as its revision, and the leader of each election is that number."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.is_ready = True
        self.stalls = False
        """Calls wait for ever, as on a host without a quorum."""
        self.refuses: set[bytes] = set()
        """Keys whose puts fail."""
        self.details: list[tuple[str, str, str]] = []
        """The reason, the advice and `maybe-applied` of the next puts and locks, which fail."""
        self.place = "none"
        """That of a lock's only waiter. It is `proposed` until a later write commits it."""
        self.grants_ms = 0
        """If set, each lock is acquired for so long. The host can neither renew nor show one."""
        self.features = ["add", "count", "entities", "large_entities", "passive", "lanes"]
        self.request_ids: list[str] = []
        """Those of the puts."""
        self.unconfirmed: list[str] = []
        self.puts = self.checks = self.moves = self.listings = 0
        health: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            "Check": grpc.unary_unary_rpc_method_handler(self._check)
        }
        store: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            "Put": grpc.unary_unary_rpc_method_handler(self._put, pb.PutRequest.FromString),
            "Delete": grpc.unary_unary_rpc_method_handler(self._delete),
            "Lock": grpc.unary_unary_rpc_method_handler(self._lock, pb.LockRequest.FromString),
            "Features": grpc.unary_unary_rpc_method_handler(self._features),
            "EntityMove": grpc.unary_unary_rpc_method_handler(self._move),
            "EntityPin": grpc.unary_unary_rpc_method_handler(self._move),
            "EntityUnpin": grpc.unary_unary_rpc_method_handler(self._move),
            "Observe": grpc.unary_stream_rpc_method_handler(self._observe),
        }
        services = {"grpc.health.v1.Health": health, "godwit.store.v1.Store": store}
        handlers = [grpc.method_handlers_generic_handler(*service) for service in services.items()]
        self._server = grpc.server(ThreadPoolExecutor(16), handlers)
        self.port = self._server.add_insecure_port("127.0.0.1:0")
        self.endpoint = f"127.0.0.1:{self.port}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait()

    def cut_off(self) -> None:
        self.is_ready, self.stalls = False, True

    def heal(self) -> None:
        self.is_ready, self.stalls = True, False

    def _check(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.checks += 1
        return b"\x08\x01" if self.is_ready else b"\x08\x02"

    def _serve(self, context: grpc.ServicerContext) -> None:
        while self.stalls and context.is_active():
            time.sleep(0.01)

    def _fail_if_asked(self, context: grpc.ServicerContext) -> None:
        if self.details:
            names = "godwit-reason", "godwit-retry", "godwit-maybe-applied"
            context.set_trailing_metadata(tuple(zip(names, self.details.pop(0), strict=True)))
            context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "as asked")

    def _put(self, request: pb.PutRequest, context: grpc.ServicerContext) -> bytes:
        self.request_ids.append(request.request_id)
        self.puts += 1
        self._fail_if_asked(context)
        self._serve(context)
        if request.key in self.refuses:
            context.abort(grpc.StatusCode.UNAVAILABLE, "no quorum")
        return pb.PutResponse(revision=self.number).SerializeToString()

    def _delete(self, request: object, context: grpc.ServicerContext) -> bytes:
        self._serve(context)
        if self.place == "proposed":
            self.place = "committed"
        return b""

    def _features(self, request: object, context: grpc.ServicerContext) -> bytes:
        self.listings += 1
        return pb.FeaturesResponse(features=self.features, unconfirmed=self.unconfirmed).SerializeToString()

    def _move(self, request: object, context: grpc.ServicerContext) -> bytes:
        self.moves += 1
        self._serve(context)
        return b""

    def _lock(self, request: pb.LockRequest, context: grpc.ServicerContext) -> bytes:
        self._fail_if_asked(context)
        if self.grants_ms:
            return pb.LockResponse(acquired=True, token=7, remaining_ms=self.grants_ms).SerializeToString()
        if request.wait_ms:
            self.place = "proposed"
            while context.is_active():
                time.sleep(0.01)
        elif self.place == "committed":
            self.place = "none"
        return b""

    def _observe(self, request: object, context: grpc.ServicerContext) -> Iterator[bytes]:
        ended = threading.Event()
        self._serve(context)
        if context.add_callback(ended.set):
            yield pb.LeaderResponse(leader=pb.Leader(token=self.number)).SerializeToString()
            ended.wait()
