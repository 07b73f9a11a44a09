"""The programs that were written against released packages still run."""

import os
import subprocess
import sys
from pathlib import Path

from godwit.testing import dev_cluster

RELEASES = Path(__file__).parents[3] / "server/tests/compat"


def test_the_program_of_0_4_0_runs(tmp_path: Path) -> None:
    with dev_cluster(tmp_path) as cluster:
        cluster.run("collection", "create", "users")
        environment = {**os.environ, "GODWIT_CONNECT": ",".join(cluster.endpoints)}
        program = RELEASES / "0.4.0/sdk_program.py"
        subprocess.run([sys.executable, program], env=environment, check=True, timeout=60)
