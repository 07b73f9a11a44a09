"""The program that was written against the last release's package still runs."""

import os
import subprocess
import sys
from pathlib import Path

from godwit.testing import dev_cluster

PROGRAM = Path(__file__).parents[3] / "server/tests/compat/0.6.0/sdk_program.py"


def test_the_program_of_the_last_release_runs(tmp_path: Path) -> None:
    for name in "plain", "secure":
        (tmp_path / name).mkdir()
    certs, password = tmp_path / "certs", tmp_path / "password"
    password.write_text("test")
    with (
        dev_cluster(tmp_path / "plain") as plain,
        dev_cluster(tmp_path / "secure", f"--certs-dir={certs}") as secure,
    ):

        def run_securely(*arguments: str) -> str:
            return secure.run(f"--certs-dir={certs}", *arguments)

        plain.run("collection", "create", "teams")
        run_securely("cert", "create-client", "ann")
        run_securely("user", "add", "ann", "--role=admin", f"--new-password-file={password}")
        token = run_securely("--login=ann", f"--password-file={password}", "security", "token")
        environment = {
            **os.environ,
            "GODWIT_CONNECT": ",".join(plain.endpoints),
            "SECURE": secure.endpoints[0],
            "CERTS": str(certs),
            "TOKEN": token.strip(),
        }
        command = [sys.executable, "-B", "-m", "pytest", "-qx", "-p", "no:cacheprovider", str(PROGRAM)]
        subprocess.run(command, env=environment, cwd=tmp_path, check=True, timeout=120)
