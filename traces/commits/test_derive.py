"""Runs derive.py on a repository of a few commits."""

import os
import subprocess
import sys
from pathlib import Path

SCRIPT = Path(__file__).with_name("derive.py")
# The tests may run from a hook, whose variables would point git at the outer repository.
ENVIRONMENT = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}


def git(directory: Path, *arguments: str) -> None:
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
    subprocess.run(["git", "-C", directory, *identity, *arguments], check=True, env=ENVIRONMENT)


def commit(repository: Path, author: str, time: str, *paths: str) -> None:
    for path in paths:
        (repository / path).parent.mkdir(exist_ok=True)
        with (repository / path).open("a") as file:
            file.write("<ann@example.com> <old@example.com>\n")
    git(repository, "add", ".")
    git(repository, "commit", "-qm.", f"--author={author} <{author}@example.com>", f"--date={time}")


def derive(directory: Path, *arguments: str) -> str:
    """The trace's rows, or the error."""
    command = [sys.executable, str(SCRIPT), "--out", "out", *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, env=ENVIRONMENT)
    return done.stderr if done.returncode else (directory / "out/trace.csv").read_text().partition("\n")[2]


def test_derive(tmp_path: Path) -> None:
    repository = tmp_path / "full"
    git(tmp_path, "init", "-q", "full")
    assert "has no commits" in derive(tmp_path, "--by=author", "full")

    commit(repository, "ann", "2011-12-31T12:00:00+0100", ".mailmap")
    commit(repository, "ann", "2015-01-01T12:00:00-0700", "src/a", "src/b\nc")
    commit(repository, "old", "2015-07-01T12:00:00-0700", "src/a")
    commit(repository, "ann", "2015-07-01T12:00:00-0700", "src/a")
    commit(repository, "bob", "2016-01-01T12:00:00+0000", "src/a")
    commit(repository, "ci[bot]", "2016-01-02T12:00:00+0100", "src/a")
    commit(repository, "bob", "2017-01-01T12:00:00+0530", *map(str, range(31)))
    commit(repository, "bob", "2020-08-31T23:00:00+0900", "d")
    commit(repository, "bob", "2020-08-31T23:00:00-0300", "d")
    assert derive(tmp_path, "--by=author", "full").split() == [
        "1420138800000,u0,users/0,us-central,w,1024",
        "1435777200000,u0,users/0,us-west,w,1024",
        "1483252200000,u1,users/1,india,w,1024",
        "1598882400000,u1,users/1,asia-ne,w,1024",
    ]
    assert derive(tmp_path, "--by=file", "full").split() == [
        "1420138800000,u0,files/0/0/0,us-central,w,1024",
        "1420138800000,u0,files/0/0/2,us-central,w,1024",
        "1435777200000,u0,files/0/0/0,us-west,w,1024",
        "1598882400000,u1,files/0/1/1,asia-ne,w,1024",
    ]
    assert sorted(os.listdir(tmp_path / "out")) == ["hosts.csv", "origins.csv", "trace.csv"]

    git(tmp_path, "clone", "-q", "--depth=1", repository.as_uri(), "cut")
    assert "shallow clone" in derive(tmp_path, "--by=author", "cut")
    assert "not a git repository" in derive(tmp_path, "--by=author", "out")
    assert "not a git repository" in derive(tmp_path, "--by=author", "full/src")
    assert "no commits from 2012-01-01" in derive(tmp_path, "--by=author", "--until=2013-01-01", "full")
