"""Single calls, retries and logins."""

import inspect
import tomllib
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path

import grpc
import pytest

import godwit
from godwit import AsyncClient, Client, Credentials
from godwit._routes import Routes
from godwit.store.v1 import store_pb2 as pb
from godwit.testing import DevCluster, dev_cluster
from support import TIMEOUT_S, Proxy, eventually


def test_put_get_and_delete(db: Client) -> None:
    revision = db.put("é", b"")
    assert db.get("é") == godwit.KeyValue("é".encode(), b"", revision, revision, 1, 0)
    assert (db.delete("é"), db.delete("é"), db.get("é")) == (True, False, None)


def test_user_ids_reach_the_access_log(tmp_path: Path) -> None:
    def logged() -> set[tuple[str, ...]]:
        lines = (line for log in tmp_path.rglob("access-*.csv") for line in log.read_text().splitlines())
        return {tuple(line.split(",")[1:3]) for line in lines}

    with (
        dev_cluster(tmp_path, "--set=profiler.access_log_sample_ppm=1000000") as cluster,
        Client(cluster.endpoints, timeout=TIMEOUT_S, user="ann") as ann,
    ):
        ann.with_user("Zoë B").put("b", "")
        ann.with_user("cy").transact(lambda tx: tx.put("c", ""))
        ann.with_user("").get("d")
        ann.put("a", "")
        eventually(lambda: logged() >= {("ann", "a"), ("Zo%C3%AB%20B", "b"), ("cy", "c"), ("", "d")})
        with pytest.raises(godwit.UsageError):
            ann.transact(lambda _: ann.with_user("cy").put("c", ""))
        with pytest.raises(ValueError, match="1024 bytes"):
            ann.with_user("é" * 513)


def test_a_scan_crosses_pages_and_shards(db: Client) -> None:
    for key in "abcxyz":
        db.put(key, bytes(900_000))
    scans = db.scan(), db.scan(limit=5), db.scan(limit=0), db.scan("x"), db.scan(start="c", end="y")
    assert [b"".join(pair.key for pair in scan) for scan in scans] == [b"abcxyz", b"abcxy", b"", b"x", b"cx"]
    assert b"".join(pair.key for pair in db.scan(limit=5, reverse=True)) == b"zyxcb"
    assert (db.count(), db.count("x"), db.count(start="c", end="y")) == (6, 1, 2)


def test_a_snapshot_serves_reads_and_a_watch(db: Client) -> None:
    db.put("a", "")
    before, snapshot = db.get("a"), db.snapshot()
    db.delete("a")
    assert list(db.scan(snapshot=snapshot)) == [db.get("a", snapshot=snapshot)] == [before]
    assert db.count(snapshot=snapshot) == 1
    with db.watch("a", snapshot=snapshot) as changes:
        assert next(changes).pair is None


def test_ttls_and_counters(db: Client) -> None:
    assert (db.add("b", 5), db.add("b", -7)) == (5, -2)
    db.put("a", "", ttl=0.0001)
    db.add("z", ttl=0.1)
    eventually(lambda: db.count() == 1)
    db.put("b", "text")
    with pytest.raises(godwit.PreconditionError):
        db.add("b")
    with pytest.raises(ValueError, match="ttl"):
        db.put("a", "", ttl=0)


def test_each_result_has_its_keys_revision(db: Client) -> None:
    puts = [pb.Operation(put=pb.PutRequest(key=key)) for key in (b"a", b"z")]
    for _ in range(2):
        db.put("a", "")
        results = db.txn(pb.TxnRequest(success=puts)).results
        assert [result.put.revision for result in results] == [pair.mod_revision for pair in db.scan()]


def test_an_old_host_gets_no_request(
    db: Client, godwit_cluster: DevCluster, proxy: Proxy, pool: ThreadPoolExecutor
) -> None:
    # Like release 0.3, it lacks Features and accepts any field.
    accept: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(lambda *_: b"")
    methods = dict.fromkeys(("Get", "Put", "Scan", "Txn"), accept)
    host = grpc.server(pool, [grpc.method_handlers_generic_handler("godwit.store.v1.Store", methods)])
    old = f"127.0.0.1:{host.add_insecure_port('127.0.0.1:0')}"
    host.start()
    with Client(old, timeout=TIMEOUT_S) as client, pytest.raises(godwit.UnsupportedError, match="version 9"):
        client.put("a", "", ttl=1)
    with Client([proxy.endpoint, old, *godwit_cluster.endpoints], timeout=TIMEOUT_S) as client:
        client.put("a", "", ttl=3_600)
        proxy.down = True
        client.put("b", "", ttl=3_600)
    host.stop(None).wait()
    assert db.count() == 2


def test_a_lease_ends_with_its_keys(db: Client) -> None:
    lease = db.grant(TIMEOUT_S, prefix="a")
    db.put("a", "", lease=lease)
    db.renew(lease)
    db.revoke(lease)
    assert db.get("a") is None
    with pytest.raises(godwit.LeaseExpiredError):
        db.renew(lease)


def test_a_request_can_be_sent_twice(db: Client) -> None:
    request = pb.TxnRequest(success=[pb.Operation(put=pb.PutRequest(key=b"a"))])
    assert db.txn(request).revision < db.txn(request).revision


def test_bad_arguments_are_refused(db: Client, proxy: Proxy) -> None:
    with pytest.raises(godwit.InvalidError, match="key is required") as refused:
        db.put("", "")
    assert not refused.value.maybe_applied
    with pytest.raises(TypeError, match="NoneType"):
        db.put("a", None)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="limit"):
        list(db.scan(limit=-1))
    with pytest.raises(ValueError, match="snapshot"):
        db.get("a", snapshot=b"")
    with pytest.raises(ValueError, match="snapshot"):
        db.count(snapshot=b"")
    with pytest.raises(ValueError, match="timeout"):
        Client(proxy.endpoint, timeout=300)


@pytest.mark.parametrize(
    "endpoint",
    ["", "a,", "7420", "a:", "a:port", "a:70000", "a:7420/v1", "a b", "::1", "https://a", "tcp://a:1"],
)
def test_a_malformed_endpoint_is_refused_at_once(endpoint: str) -> None:
    with pytest.raises(ValueError, match="HOST:PORT"):
        Routes(endpoint)


def test_endpoints_are_spelled_as_on_the_command_line() -> None:
    routes = Routes("a, b.example:1,http://c:2/,http://d,[::1],[::2]:3").all()
    expected = ["a:7420", "b.example:1", "c:2", "d:7420", "[::1]:7420", "[::2]:3"]
    assert [route.endpoint for route in routes] == expected


@pytest.mark.parametrize("kind", ["put", "add", "transaction"])
def test_a_write_whose_reply_is_lost_is_applied_once(
    db: Client, proxy: Proxy, proxied: Client, pool: ThreadPoolExecutor, kind: str
) -> None:
    def append(tx: godwit.Transaction) -> None:
        for key in "az":
            tx.put(key, (tx.get(key) or b"") + b"1")
        proxy.reply_bytes = 0

    def write() -> None:
        if kind == "put":
            proxy.reply_bytes = 0
            proxied.put("a", "1")
        elif kind == "add":
            proxy.reply_bytes = 0
            proxied.add("a")
        else:
            proxied.transact(append)

    writing = pool.submit(write)
    eventually(lambda: db.get("a"))
    proxy.down = True
    writing.result()
    assert {(pair.value, pair.version) for pair in db.scan()} == {(b"1", 1)}


def test_an_unanswered_write_may_have_been_applied(proxy: Proxy) -> None:
    with Client(proxy.endpoint, timeout=0.2) as client:
        eventually(lambda: client.get("missing") is None)  # Asks for the features.
        proxy.reply_bytes = 0
        with pytest.raises(godwit.UnavailableError) as write:
            client.delete("missing")
        with pytest.raises(godwit.UnavailableError) as read:
            client.get("a")
        with pytest.raises(godwit.UnavailableError), client.cache("a"):
            pass
    assert (write.value.maybe_applied, read.value.maybe_applied) == (True, False)


def test_tls_and_logins(tmp_path: Path) -> None:
    certs, password = tmp_path / "certs", tmp_path / "password"
    ca, secure = certs / "ca.crt", f"--certs-dir={certs}"
    password.write_text("sésame: open")
    with dev_cluster(tmp_path, secure) as cluster:

        def use(credentials: Credentials, key: str) -> None:
            client = Client(cluster.endpoints, credentials=credentials, timeout=TIMEOUT_S)
            with client, client.watch(key) as changes, client.lock(key, ttl=TIMEOUT_S) as lock:
                assert next(changes).revision == lock.token

        cluster.run(secure, "role", "add", "shop")
        cluster.run(secure, "role", "grant", "shop", "readwrite", "--prefix", "shop/")
        cluster.run(secure, "user", "add", "ann", "--role=shop", f"--new-password-file={password}")
        token = cluster.run(secure, "--login=ann", f"--password-file={password}", "security", "token")
        ann = Credentials.password(ca, "ann", password.read_text())
        assert "Basic" not in repr(ann)
        use(ann, "shop/a")
        use(Credentials.token(ca, token), "shop/a")
        use(Credentials.certificate(ca, certs / "client.root.crt", certs / "client.root.key"), "other")
        cluster.run(secure, "role", "grant", "shop", "read", "--prefix", "prices/")
        root = Credentials.certificate(ca, certs / "client.root.crt", certs / "client.root.key")
        with (
            Client(cluster.endpoints, credentials=ann, timeout=TIMEOUT_S) as reader,
            Client(cluster.endpoints, credentials=root, timeout=TIMEOUT_S) as owner,
        ):
            # Each attempt meets a change, so the last reads at one instant.
            reader.transact(lambda tx: (tx.get("prices/a"), owner.add("prices/a"), tx.scan("prices/")))
            with pytest.raises(godwit.AccessError):
                reader.transact(lambda tx: tx.put("prices/a", tx.get("prices/a") or ""))
        with pytest.raises(godwit.AccessError):
            use(ann, "other")
        with pytest.raises(godwit.AccessError):
            use(Credentials.password(ca, "ann", "wrong"), "shop/a")


def test_a_cluster_that_cannot_start_says_why(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="--hosts"), dev_cluster(tmp_path, "--hosts=0"):
        pass


def test_both_clients_have_the_same_methods() -> None:
    def methods(client: type) -> object:
        return {
            name: [
                (each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()
            ]
            for name, method in vars(client).items()
            if not name.startswith("_")
        }

    assert methods(Client) == methods(AsyncClient)


def test_the_version_is_the_workspaces() -> None:
    manifest = tomllib.loads((Path(__file__).parents[3] / "Cargo.toml").read_text())
    assert version("godwit") == manifest["workspace"]["package"]["version"]
