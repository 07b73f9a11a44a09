"""The refusal of green threads. grpcio waits in C, where greenlets cannot switch, except in its gevent mode.

That mode affects the whole process and must precede any use of gRPC, so only the application can set it.
"""

import sys

_ADVICE_GEVENT = (
    "godwit needs grpcio's gevent mode, or a waiting call would stop all greenlets: call "
    "grpc.experimental.gevent.init_gevent() right after gevent.monkey.patch_all(), or use real threads"
)
_ADVICE_EVENTLET = "godwit does not work under eventlet, where a waiting call would stop all greenlets"


def refuse_green_threads() -> bool:
    """For each call too, since a server may patch its workers after it has loaded the application.

    Returns whether threads are green, in the mode that works.
    """
    patched = []
    if gevent := sys.modules.get("gevent.monkey"):
        patched = [gevent.is_module_patched(name) for name in ("threading", "queue", "socket")]
        is_prepared = getattr(sys.modules.get("grpc._cython.cygrpc"), "g_gevent_activated", False)
        if any(patched) and not (all(patched) and is_prepared):
            raise RuntimeError(_ADVICE_GEVENT)
    if (eventlet := sys.modules.get("eventlet.patcher")) and any(
        eventlet.is_monkey_patched(name) for name in ("thread", "socket")
    ):
        raise RuntimeError(_ADVICE_EVENTLET)
    return any(patched)
