"""Measures the Python clients' own CPU time. Each turn is a process, in an interpreter that has the client.

The blocking peer is etcd's generated stub, which its blocking clients wrap thinly.
"""

import json
import subprocess
from pathlib import Path

from plan import Plan
from processes import python_with
from servers import Etcd, Godwit
from table import Section, Table
from worker import Feature

SECTION = Section("Python's client, to etcd's stub: CPU µs", {"blocking": "stub", "asyncio": "aetcd"})


def measure(plan: Plan, table: Table) -> None:
    features = [feature for feature in Feature if plan.includes(feature)]
    if not features:
        return
    own = [python_with("godwit"), Path(__file__).with_name("worker_godwit.py")]
    peer = [python_with("aetcd"), Path(__file__).with_name("worker_etcd.py")]
    with Godwit() as godwit, Etcd() as etcd:
        godwit.start()
        etcd.start()
        clients = [
            ("blocking", own, godwit),
            ("stub", peer, etcd),
            ("asyncio", own, godwit),
            ("aetcd", peer, etcd),
        ]
        for (name, program, server), size, prefix, is_warm_up in plan.turns(clients):
            output = subprocess.check_output([*program, name, server.address, prefix, str(size)])
            micros = json.loads(output)
            for feature in [] if is_warm_up else features:
                table.note(SECTION, feature, name, micros[feature])
