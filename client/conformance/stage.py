"""What one run of a scenario has: keys of its own, a proxy, drivers, and a second client as the witness."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass

from godwit import AsyncClient, AsyncEntity
from godwit.testing import DevCluster

from drivers import Driver, Json, running
from proxy import Proxy, Rewrite

COLLECTION = "users"
CLIENT_TIMEOUT_S = 60


@dataclass(frozen=True)
class Subject:
    """A client under test. `rewrite` changes its requests on their way."""

    name: str
    program: Sequence[str]
    rewrite: Rewrite = bytes


@dataclass(frozen=True)
class Place:
    """The plain keys or an entity: `fields` name it in a command, and `witness` reaches it directly."""

    fields: Json
    witness: AsyncClient | AsyncEntity

    async def value(self, key: bytes) -> bytes | None:
        pair = await self.witness.get(key)
        return pair.value if pair else None


class Stage(AsyncExitStack):
    def __init__(self, cluster: DevCluster, witness: AsyncClient, subject: Subject) -> None:
        super().__init__()
        self.cluster = cluster
        self.witness = witness
        self._subject = subject
        id = uuid.uuid4().hex[:12]
        self.prefix = f"{id}/".encode()
        self.plain = Place({}, witness)
        self.entity = Place({"entity": f"{COLLECTION}/{id}"}, witness.entity(COLLECTION, id))
        self.places = [self.plain, self.entity]

    def key(self, name: str) -> bytes:
        return self.prefix + name.encode()

    async def proxy(self) -> Proxy:
        proxy = await self.enter_async_context(Proxy(self.cluster.endpoints))
        proxy.requests.rewrite = self._subject.rewrite
        return proxy

    async def driver(self, *proxies: Proxy, timeout_s: int = CLIENT_TIMEOUT_S) -> Driver:
        """Without proxies, it calls the hosts directly."""
        driver = await self.enter_async_context(running(self._subject.program))
        endpoints = [proxy.endpoint for proxy in proxies] or self.cluster.endpoints
        await driver.call("connect", endpoints=endpoints, timeoutMs=timeout_s * 1_000)
        return driver

    async def compact(self) -> None:
        """Discards the history of the cluster's one shard, which would disturb any other scenario."""
        revision = await self.witness.put("compacted", "")
        await asyncio.to_thread(self.cluster.run, "kv", "compact", "compacted", str(revision))


Scenario = Callable[[Stage], Awaitable[None]]
