"""Runs every scenario with every driver in a directory, against a new cluster of `$GODWIT`."""

import argparse
import asyncio
import sys
import tempfile
import time
import traceback
from dataclasses import dataclass, replace
from pathlib import Path

from godwit import AsyncClient
from godwit.testing import DevCluster, dev_cluster

import faulty
from checks import ViolationError
from scenarios import calls, feeds, locks, transactions
from stage import CLIENT_TIMEOUT_S, COLLECTION, Scenario, Stage, Subject

LANGUAGES = ["python", "typescript", "go"]
# These wait for timeouts, so they all run beside the others.
WAITING: list[Scenario] = [
    feeds.a_frozen_stream_is_noticed,
    locks.a_lock_that_expires_is_signalled,
    locks.a_lock_that_is_removed_is_signalled,
    calls.an_unknown_outcome_is_reported,
]
BUSY: list[Scenario] = [
    transactions.a_distant_writer_commits,
    feeds.feeds_resume_exactly,
    calls.the_client_returns_to_its_first_endpoint,
    calls.a_retried_write_applies_once,
    calls.a_refused_write_has_a_known_outcome,
    calls.bytes_and_large_numbers_survive,
    transactions.stale_reads_never_reach_the_caller,
    locks.a_cancelled_waiter_leaves,
]
BUSY_AT_ONCE = 6
# These run alone, at the end.
COMPACTING: list[Scenario] = [feeds.feeds_reset_after_compaction, feeds.a_copy_begins_again_after_compaction]


@dataclass(frozen=True)
class Case:
    scenario: Scenario
    subject: Subject
    violation: str | None = None
    """For a faulty client: a part of the message with which the scenario must fail."""

    def __str__(self) -> str:
        return f"{self.subject.name}: {self.scenario.__name__}"


def cases_of(subjects: list[Subject]) -> list[Case]:
    cases = [Case(scenario, it) for scenario in (*WAITING, *BUSY, *COMPACTING) for it in subjects]
    for subject in subjects:
        spoiled = replace(subject, name=f"{subject.name} without ids", rewrite=faulty.spoil_request_ids)
        cases.append(Case(calls.a_retried_write_applies_once, spoiled, "after a retried add is b'10'"))
    deaf = Subject("python without losses", [sys.executable, faulty.__file__])
    return [*cases, Case(locks.a_lock_that_is_removed_is_signalled, deaf, "for the signal of the loss")]


async def passes(case: Case, cluster: DevCluster, witness: AsyncClient) -> bool:
    started = time.monotonic()
    try:
        async with Stage(cluster, witness, case.subject) as stage:
            await case.scenario(stage)
        problem = case.violation and "the fault was not found\n"
    except Exception as error:
        is_expected = isinstance(error, ViolationError) and case.violation and case.violation in str(error)
        problem = None if is_expected else traceback.format_exc()
    verdict = "FAILED" if problem else "caught" if case.violation else "ok"
    print(f"{verdict:6} {time.monotonic() - started:5.1f} s  {case}\n{problem or ''}", end="", flush=True)
    return not problem


async def count_failures(cases: list[Case], cluster: DevCluster) -> int:
    async with AsyncClient(cluster.endpoints, timeout=CLIENT_TIMEOUT_S) as witness:

        async def run(scenarios: list[Scenario], at_once: int) -> int:
            slots = asyncio.Semaphore(at_once)

            async def fails(case: Case) -> bool:
                async with slots:
                    return not await passes(case, cluster, witness)

            return sum(await asyncio.gather(*(fails(it) for it in cases if it.scenario in scenarios)))

        failures = await asyncio.gather(run(WAITING, len(cases)), run(BUSY, BUSY_AT_ONCE))
        return sum(failures) + await run(COMPACTING, 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("drivers", type=Path, help="the directory that build-drivers has filled")
    parser.add_argument("words", nargs="*", help="run only the cases whose names contain all of these")
    arguments = parser.parse_args()
    programs = [arguments.drivers.absolute() / language for language in LANGUAGES]
    subjects = [Subject(program.name, [str(program)]) for program in programs if program.exists()]
    cases = [case for case in cases_of(subjects) if all(word in str(case) for word in arguments.words)]
    if not (subjects and cases):
        parser.error("no case has these words" if subjects else f"{arguments.drivers} has no driver")
    with tempfile.TemporaryDirectory() as directory, dev_cluster(Path(directory), "--hosts=3") as cluster:
        cluster.run("collection", "create", COLLECTION)
        cluster.run("admin", "pause", "balance")
        failures = asyncio.run(count_failures(cases, cluster))
    print(
        f"{len(cases) - failures} of {len(cases)} cases passed, with {', '.join(it.name for it in subjects)}"
    )
    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
