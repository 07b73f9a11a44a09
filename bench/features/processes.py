"""Finding and running programs, and reading their CPU time from Linux."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

TIMEOUT_S = 120


def installed(name: str, hint: str) -> Path:
    if not (path := shutil.which(name)):
        raise SystemExit(f"cannot run {name}: {hint}")
    # Servers run in their own folders. A link stays unresolved, or a Python would lose its environment.
    return Path(path).absolute()


def godwit_program() -> Path:
    return installed(os.environ.get("GODWIT", "godwit"), "set GODWIT to a release build")


def etcd_program(name: str) -> Path:
    tools = os.environ.get("ETCD_TOOLS")
    hint = "run `api/etcd/checks/setup DIR etcd`, and set ETCD_TOOLS to DIR"
    return installed(f"{tools}/env/bin/{name}" if tools else name, hint)


def postgres_programs() -> Path | None:
    """The folder of PostgreSQL's server, if that is installed."""
    if not shutil.which("pg_config"):
        return None
    folder = Path(subprocess.check_output(["pg_config", "--bindir"], text=True).strip())
    return folder if (folder / "postgres").exists() else None


def python_with(package: str) -> Path:
    """The first of $PYTHON, this interpreter and the one in $ETCD_TOOLS that can import a package."""
    tools = os.environ.get("ETCD_TOOLS")
    for name in (os.environ.get("PYTHON"), sys.executable, tools and f"{tools}/py/bin/python"):
        path = name and shutil.which(name)
        if path and not subprocess.run([path, "-c", f"import {package}"], capture_output=True).returncode:
            return Path(path).absolute()
    raise SystemExit(f"cannot import {package}: set PYTHON to an interpreter that has it")


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and all its descendants."""
    try:
        # The clock that `clock_getcpuclockid` returns. /proc counts in ticks of 10 ms.
        own = time.clock_gettime(~pid << 3 | 2)
        reaped = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except OSError:
        return 0.0
    living = sum(cpu_seconds(int(child)) for child in children)
    return own + living + sum(map(int, reaped)) / os.sysconf("SC_CLK_TCK")


def reap(process: subprocess.Popen[bytes]) -> float:
    """Waits for a process, and returns its CPU time."""
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    return usage.ru_utime + usage.ru_stime


def run(*command: str | Path) -> float:
    """Runs a command that must succeed, and returns its CPU time."""
    with tempfile.TemporaryFile() as errors:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=errors
        )
        seconds = reap(process)
        errors.seek(0)
        if process.returncode:
            raise RuntimeError(f"{' '.join(map(str, command))}: {errors.read().decode()[-500:]}")
    return seconds


def eventually(attempt: Callable[[], object]) -> None:
    """Repeats an attempt until it neither fails nor returns False."""
    deadline, cause = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < deadline:
        try:
            if attempt() is not False:
                return
        except (OSError, RuntimeError) as error:
            cause = error
        time.sleep(0.2)
    raise TimeoutError("a server did not get ready") from cause
