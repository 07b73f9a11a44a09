#!/usr/bin/env python3
"""Measures each feature through each interface beside a peer, and prints a Markdown table.

Samples go to stderr. README.md lists the programs that it needs.
"""

import argparse
import re
import resource
import signal
import sys
from collections.abc import Callable

import clients
import commands
import hosts
import imports
import sustained
from plan import Plan
from table import Table


def at_least(minimum: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if int(text) < minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}")
        return int(text)

    return number


def pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text, re.IGNORECASE)
    except re.error as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    modes = parser.add_subparsers(dest="mode", required=True)
    defaults = argparse.ArgumentDefaultsHelpFormatter
    table = modes.add_parser("table", help="the cost of each feature", formatter_class=defaults)
    table.add_argument("--size", type=at_least(100), default=5000, help="puts in a turn; scales all counts")
    table.add_argument("--rounds", type=at_least(1), default=3, help="samples for each median")
    table.add_argument("--only", type=pattern, default=".", metavar="REGEX", help="selects rows by name")
    puts = modes.add_parser("sustained", help="puts with request ids on one shard", formatter_class=defaults)
    puts.add_argument("--seconds", type=at_least(1), default=600, help="of load on each store")
    puts.add_argument("--clients", type=at_least(1), default=256, help="puts in flight")
    for mode in (table, puts):
        mode.add_argument("--seed", type=int, default=1, help="of values and of the order of keys")
    return parser.parse_args()


def main() -> None:
    options, table = parse_arguments(), Table()
    # An exception ends the servers.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    # Over JSON, each watcher and each waiter for a lock has a connection.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    try:
        if options.mode == "sustained":
            sustained.measure(options.seconds, options.clients, options.seed, table)
        else:
            plan = Plan(options.size, options.seed, options.rounds, options.only)
            for measure in (hosts.measure, clients.measure, imports.measure, commands.measure):
                measure(plan, table)
        if table.is_empty():
            sys.exit("no row's name matches --only")
    finally:
        # A failure keeps the rows before it.
        if not table.is_empty():
            print(table.markdown())


if __name__ == "__main__":
    main()
