#!/usr/bin/env python3
"""Derives an access log from git histories: each commit is a write from its author's time zone.

Writes trace.csv, origins.csv and hosts.csv. They depend only on the arguments and on each repository's HEAD,
and hold numbers in place of authors and paths.
"""

import argparse
import os
import random
import subprocess
import sys
from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime, timedelta
from itertools import chain
from pathlib import Path
from typing import NamedTuple


class Origin(NamedTuple):
    name: str
    offset_hours_max: float
    lat: float
    lon: float


class Commit(NamedTuple):
    time_s: int
    author: bytes
    origin: str
    repository: int
    paths: tuple[bytes, ...]


class InputError(Exception):
    """No trace can be derived; the message names the cause."""


# From west to east.
ORIGINS = [
    Origin("us-west", -8, 37.4, -122.0),
    Origin("us-central", -6, 32.8, -96.8),
    Origin("us-east", -4, 39.0, -77.5),
    Origin("sa-east", -2, -23.5, -46.6),
    Origin("eu", 3.5, 50.1, 8.7),
    Origin("india", 6.5, 19.1, 72.9),
    Origin("asia-se", 8.5, 1.4, 103.8),
    Origin("asia-ne", 9, 35.7, 139.8),
    Origin("au", float("inf"), -33.9, 151.2),
]
# A region's first zone has its origin's name, so that the simulator needs no zone file.
ZONE_SUFFIXES = ("", "-2", "-3")
# A larger commit is mostly a mechanical change, and says little about who uses a file.
FILES_MAX = 30
BOT_MARKS = (b"[bot]", b"-bot@")


def git(repository: Path, *arguments: str, stdin: bytes = b"") -> bytes:
    try:
        done = subprocess.run(["git", "-C", repository, *arguments], input=stdin, capture_output=True)
    except FileNotFoundError:
        raise InputError("git is not installed") from None
    if done.returncode != 0:
        cause = done.stderr.decode(errors="replace").strip().removeprefix("fatal: ")
        raise InputError(f"{repository}: {cause}")
    return done.stdout


def check_history(repository: Path) -> None:
    # git searches upwards, so a plain directory would stand for the repository around it.
    if git(repository, "rev-parse", "--show-prefix").strip():
        raise InputError(f"{repository}: not a git repository, but a directory inside one")
    if git(repository, "rev-parse", "--is-shallow-repository").strip() == b"true":
        raise InputError(f"{repository}: a shallow clone lacks history; run `git fetch --unshallow` in it")
    if not git(repository, "rev-parse", "--revs-only", "HEAD"):
        raise InputError(f"{repository}: HEAD has no commits")


def is_us_summer(day: date) -> bool:
    """From the second Sunday of March to the first of November, as since 2007."""
    sunday = day - timedelta(days=day.isoweekday() % 7)
    return date(day.year, 3, 8) <= sunday < date(day.year, 11, 1)


def origin_of(time_s: int, offset: bytes) -> str | None:
    """The origin for an offset like `-0430`. UTC has none, since machines use it anywhere."""
    hours = (int(offset[1:-2]) + int(offset[-2:]) / 60) * (-1 if offset.startswith(b"-") else 1)
    if hours == 0:
        return None
    if hours <= -4 and is_us_summer(datetime.fromtimestamp(time_s + 3600 * hours, UTC).date()):
        hours -= 1
    return next(origin.name for origin in ORIGINS if hours <= origin.offset_hours_max)


def read_log(repository: Path) -> list[bytes]:
    """Two lines for each commit: its id, then its author's time and address."""
    # Only the committed .mailmap counts. From the work tree, git would read the checked-out one too.
    git_directory = os.fsdecode(git(repository, "rev-parse", "--absolute-git-dir").removesuffix(b"\n"))
    mailmap = ["-C", git_directory, "--git-dir=.", "-c", "mailmap.blob=HEAD:.mailmap", "-c", "mailmap.file="]
    log = ["rev-list", "--no-merges", "--encoding=UTF-8", "--date=raw", "--format=%ad%x00%aE", "HEAD", "--"]
    return git(repository, *mailmap, *log).splitlines()


def read_commits(repository: Path, number: int, first: date, last: date) -> dict[bytes, Commit]:
    """By commit id, without paths. git's own --since would go by the committer's time."""
    epoch = date(1970, 1, 1)
    span_s = range((first - epoch).days * 86_400, ((last - epoch).days + 1) * 86_400)
    lines = read_log(repository)
    commits = {}
    for header, line in zip(lines[::2], lines[1::2], strict=True):
        when, author = line.lower().split(b"\0")
        seconds, _, offset = when.partition(b" ")
        # A malformed date is printed as nothing.
        if not seconds or int(seconds) not in span_s or any(mark in author for mark in BOT_MARKS):
            continue
        if origin := origin_of(int(seconds), offset):
            commits[header.removeprefix(b"commit ")] = Commit(int(seconds), author, origin, number, ())
    if not commits:
        raise InputError(
            f"{repository}: no commits from {first} to {last}, other than merges, bots' and those in UTC; "
            "see --since and --until"
        )
    return commits


def with_paths(repository: Path, commits: dict[bytes, Commit]) -> Iterator[Commit]:
    ids = b"".join(commit_id + b"\n" for commit_id in commits)
    changes = git(repository, "diff-tree", "--stdin", "--root", "-r", "-z", "--no-renames", stdin=ids)
    paths: dict[bytes, list[bytes]] = {}
    # A commit's id is followed by two fields for each file: `:MODES IDS STATUS`, and the path.
    fields = iter(changes.split(b"\0")[:-1])
    current: list[bytes] = []
    for field in fields:
        if field.startswith(b":"):
            current.append(next(fields))
        else:
            current = paths[field] = []
    for commit_id, changed in paths.items():
        if len(changed) <= FILES_MAX:
            yield commits[commit_id]._replace(paths=tuple(sorted(changed)))


def shuffled_numbers(names: Iterable[tuple[int, bytes] | bytes]) -> dict[object, int]:
    """Numbers in order of appearance would put keys of one age into one range."""
    # Unlike shuffle(), random() is the same in every version of Python.
    draw = random.Random(1)
    order = sorted(dict.fromkeys(names), key=lambda _: draw.random())
    return {name: number for number, name in enumerate(order)}


def author_rows(commits: list[Commit]) -> Iterator[str]:
    users = shuffled_numbers(commit.author for commit in commits)
    for commit in commits:
        yield row(commit, users[commit.author], f"users/{users[commit.author]}")


def file_rows(commits: list[Commit]) -> Iterator[str]:
    users = shuffled_numbers(commit.author for commit in commits)
    writes = [(commit, path, path.rpartition(b"/")[0]) for commit in commits for path in commit.paths]
    files = shuffled_numbers((commit.repository, path) for commit, path, _ in writes)
    directories = shuffled_numbers((commit.repository, directory) for commit, _, directory in writes)
    for commit, path, directory in writes:
        repository = commit.repository
        key = f"files/{repository}/{directories[repository, directory]}/{files[repository, path]}"
        yield row(commit, users[commit.author], key)


def row(commit: Commit, user: int, key: str) -> str:
    return f"{commit.time_s * 1000},u{user},{key},{commit.origin},w,1024"


def derive(repositories: list[Path], by: str, first: date, last: date) -> list[str]:
    for repository in repositories:
        check_history(repository)
    histories = [read_commits(path, number, first, last) for number, path in enumerate(repositories)]
    if by == "author":
        rows = author_rows(sorted(commit for history in histories for commit in history.values()))
    else:
        commits = sorted(chain.from_iterable(map(with_paths, repositories, histories)))
        if not commits:
            raise InputError(f"no commit from {first} to {last} changes 1 to {FILES_MAX} files")
        rows = file_rows(commits)
    # Cherry-picks and series of patches repeat an author's time.
    return list(dict.fromkeys(rows))


def write(directory: Path, rows: list[str]) -> None:
    origins = [f"{name},{lat},{lon}" for name, _, lat, lon in ORIGINS]
    hosts = [
        f"{name}{suffix},{name}{suffix},{name},{lat},{lon},100GB"
        for name, _, lat, lon in ORIGINS
        for suffix in ZONE_SUFFIXES
    ]
    directory.mkdir(parents=True, exist_ok=True)
    for name, lines in {
        "trace.csv": ["timestamp_ms,user_id,data_id,origin,op,size", *rows],
        "origins.csv": ["origin,lat,lon", *origins],
        "hosts.csv": ["host,zone,region,lat,lon,capacity_bytes", *hosts],
    }.items():
        (directory / name).write_text("\n".join(lines) + "\n", newline="\n")


def day(text: str) -> date:
    """argparse puts this function's name in its error."""
    return date.fromisoformat(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("repositories", nargs="+", type=Path, metavar="REPOSITORY", help="a full git clone")
    parser.add_argument("--by", choices=["author", "file"], required=True, help="what a key stands for")
    parser.add_argument("--since", type=day, default="2012-01-01", help="first day, in UTC (%(default)s)")
    parser.add_argument("--until", type=day, default="2020-08-31", help="last day, in UTC (%(default)s)")
    parser.add_argument("--out", type=Path, required=True, metavar="DIRECTORY", help="where to write")
    args = parser.parse_args()
    if args.since > args.until:
        parser.error(f"--since {args.since} is after --until {args.until}")
    if len({path.resolve() for path in args.repositories}) < len(args.repositories):
        parser.error("a repository is given twice")
    if (args.out / "trace.csv.zst").exists():
        parser.error(f"{args.out} has a trace.csv.zst, which bench would read in place of trace.csv")
    try:
        rows = derive(args.repositories, args.by, args.since, args.until)
        write(args.out, rows)
    except (InputError, OSError) as error:
        sys.exit(f"error: {error}")
    print(f"Wrote {len(rows):,} rows to {args.out / 'trace.csv'}")


if __name__ == "__main__":
    main()
