"""Files that are replaced while a client uses them."""

import shutil
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from godwit import AccessError, Client, Credentials, InvalidError
from godwit._credentials import TlsFiles
from godwit.testing import DevCluster, dev_cluster
from support import TIMEOUT_S, eventually


class Secure(NamedTuple):
    cluster: DevCluster
    certs: Path

    def run(self, *arguments: str) -> None:
        self.cluster.run(f"--certs-dir={self.certs}", *arguments)

    def install(self, user: str, folder: Path) -> tuple[Path, Path, Path]:
        """Copies the CA, and the user's certificate and key."""
        files = folder / "ca.crt", folder / "app.crt", folder / "app.key"
        for name, target in zip(("ca.crt", f"client.{user}.crt", f"client.{user}.key"), files, strict=True):
            shutil.copy(self.certs / name, target)
        return files


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secure]:
    folder = tmp_path_factory.mktemp("secure")
    with dev_cluster(folder, f"--certs-dir={folder / 'certs'}") as cluster:
        secure = Secure(cluster, folder / "certs")
        for user, roles in ("app", ["--role=admin"]), ("guest", []):
            secure.run("user", "add", user, "--no-password", *roles)
            secure.run("cert", "create-client", user)
        yield secure


def test_calls_and_streams_outlast_their_certificate(
    secure: Secure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("godwit._credentials.POLL_INTERVAL_S", 3_600)
    credentials = Credentials.certificate(*secure.install("app", tmp_path))
    old = shutil.copy(tmp_path / "app.crt", tmp_path / "old.crt")
    client = Client(secure.cluster.endpoints, credentials=credentials, timeout=TIMEOUT_S / 4)
    with client, client.watch("a") as changes:
        first = changes._stream._call
        secure.run("cert", "create-client", "app", "--renew")
        secure.install("app", tmp_path)
        secure.run("cert", "revoke", str(old))
        eventually(
            lambda: client.put("a", "") == next(changes).revision and changes._stream._call is not first
        )


def test_new_files_are_used_before_the_old_ones_fail(secure: Secure, tmp_path: Path) -> None:
    def is_refused() -> bool:
        try:
            client.get("a")
        except AccessError:
            return True
        return False

    credentials = Credentials.certificate(*secure.install("root", tmp_path))
    with Client(secure.cluster.endpoints, credentials=credentials, timeout=TIMEOUT_S) as client:
        assert not is_refused()
        secure.install("guest", tmp_path)
        eventually(is_refused)


def test_half_a_renewal_is_not_used(secure: Secure, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    ca, cert, key = secure.install("root", tmp_path)
    files = TlsFiles(ca, key, cert)
    first, whole = files.latest, cert.read_bytes()
    for contents in whole[:200], (secure.certs / "client.guest.crt").read_bytes():
        cert.write_bytes(contents)
        files.reload()
        files.reload()
        assert (files.latest, len(caplog.records)) == (first, 1)
        caplog.clear()
    cert.unlink()
    files.reload()
    assert files.latest is first
    secure.install("guest", tmp_path)
    files.reload()
    assert files.latest is not first


def test_a_password_login_follows_its_ca(secure: Secure, tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("open sesame")
    secure.run("user", "add", "ann", "--role=admin", f"--new-password-file={password}")
    secure.cluster.run(f"--certs-dir={tmp_path}", "cert", "create-ca")
    credentials = Credentials.password(tmp_path / "ca.crt", "ann", password.read_text())
    with Client(secure.cluster.endpoints, credentials=credentials, timeout=TIMEOUT_S / 4) as client:
        shutil.copy(secure.certs / "ca.crt", tmp_path)
        assert client.get("missing") is None


def test_the_frames_of_an_error_do_not_show_the_login(secure: Secure, tmp_path: Path) -> None:
    """Error trackers and debug pages record their variables."""
    password = tmp_path / "password"
    password.write_text("open sesame")
    secure.run("user", "add", "bob", "--role=admin", f"--new-password-file={password}")
    credentials = Credentials.password(secure.certs / "ca.crt", "bob", password.read_text())
    with Client(secure.cluster.endpoints, credentials=credentials, timeout=TIMEOUT_S) as client:
        for _ in range(5):  # The first attempts of the later ones block.
            with pytest.raises(InvalidError) as raised:
                client.put("", "")
            error: BaseException | None = raised.value
            while error:
                for frame, _line in traceback.walk_tb(error.__traceback__):
                    assert frame.f_code.co_filename == __file__ or "Basic " not in repr(frame.f_locals)
                error = error.__context__


def test_a_stream_that_loses_its_rights_tries_the_new_files(secure: Secure, tmp_path: Path) -> None:
    secure.run("user", "add", "leaver", "--no-password", "--role=admin")
    secure.run("cert", "create-client", "leaver")
    credentials = Credentials.certificate(*secure.install("leaver", tmp_path))
    client = Client(secure.cluster.endpoints, credentials=credentials, timeout=TIMEOUT_S)
    with client, client.watch("a") as changes:
        first = changes._stream._call
        secure.install("root", tmp_path)
        secure.run("user", "revoke-role", "leaver", "admin")
        eventually(
            lambda: client.put("a", "") == next(changes).revision and changes._stream._call is not first
        )
