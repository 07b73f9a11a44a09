"""The ways to reach a host, in order of preference: the endpoints, and the addresses of their names.

gRPC would keep to whichever address of a name it has reached, so each address is a route of its own.
"""

import re
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

DEFAULT_PORT = 7420
LOOKUP_INTERVAL_S = 10
# The command line accepts the same scheme.
ENDPOINT = re.compile(r"(?:http://)?(?P<host>\[[^\s\]]+\]|[^\s:/@,\[\]]+)(?::(?P<port>[0-9]+))?/*")


class Route(NamedTuple):
    endpoint: str
    address: str | None = None
    """Without one, gRPC resolves the endpoint."""


class Routes:
    def __init__(self, endpoints: str | Sequence[str]) -> None:
        names = [each.strip() for each in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not names:
            raise ValueError(f"endpoints must be one or more HOST:PORT, not {endpoints!r}")
        self._addresses: dict[str, list[str]] = {_parse(name): [] for name in names}
        self._lookup: threading.Thread | None = None
        self._lookup_due = 0.0

    def all(self) -> list[Route]:
        """A name follows its addresses, since they may be outdated."""
        return [Route(name, each) for name, known in self._addresses.items() for each in (*known, None)]

    def before(self, route: Route) -> list[Route]:
        routes = self.all()
        return routes[: routes.index(route)] if route in routes else routes

    def after(self, route: Route) -> Route:
        routes = self.all()
        return routes[(routes.index(route) + 1) % len(routes)] if route in routes else routes[0]

    def refresh(self) -> None:
        """Resolves the names in a thread, so that a silent name server delays nothing."""
        if time.monotonic() >= self._lookup_due and not (self._lookup and self._lookup.is_alive()):
            self._lookup_due = time.monotonic() + LOOKUP_INTERVAL_S
            # Another thread may be here too, and replace the attribute.
            self._lookup = lookup = threading.Thread(target=self._resolve, daemon=True)
            lookup.start()

    def _resolve(self) -> None:
        for name, known in self._addresses.items():
            with suppress(OSError, UnicodeError):
                found = _addresses_of(name)
                # A name server that rotates its answers must not move the client.
                ordered = [each for each in dict.fromkeys(known + found) if each in found]
                self._addresses[name] = ordered if len(ordered) > 1 else []


def _parse(endpoint: str) -> str:
    """Returns HOST:PORT. gRPC would take anything for a name, and try to resolve it until the timeout."""
    found = ENDPOINT.fullmatch(endpoint)
    # A bare number is more likely a port than a host.
    if not found or endpoint.isdigit() or not 0 < (port := int(found["port"] or DEFAULT_PORT)) < 2**16:
        advice = "; for TLS, pass `credentials`" if endpoint.startswith("https://") else ""
        raise ValueError(f"endpoints must be HOST:PORT, or [ADDRESS]:PORT for IPv6, not {endpoint!r}{advice}")
    return f"{found['host']}:{port}"


def _addresses_of(endpoint: str) -> list[str]:
    """Of one family, since a host often has both and listens on IPv4 alone."""
    host, _, port = endpoint.rpartition(":")
    found = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
    ipv4 = [f"{at[0]!s}:{at[1]!s}" for family, *_, at in found if family == socket.AF_INET]
    return ipv4 or [f"[{at[0]!s}]:{at[1]!s}" for *_, at in found]
