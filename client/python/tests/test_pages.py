"""The manual's code. A page's `python` blocks are one program, which must print the page's `text` blocks."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import godwit
from godwit.testing import DevCluster, dev_cluster

DOCS = Path(__file__).parents[3] / "docs"
GUIDES = ["python", "keys", "ttl", "transactions", "changes", "locks", "errors"]


@pytest.fixture(scope="module")
def godwit_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """One of their own, since the collection would stay for other tests."""
    with dev_cluster(tmp_path_factory.mktemp("pages")) as cluster:
        cluster.run("collection", "create", "users")
        yield cluster


def blocks(page: str, language: str) -> str:
    found = re.findall(rf"^```{language}\n(.*?)^```", (DOCS / page).read_text(), re.DOTALL | re.MULTILINE)
    assert found, f"{page} has no {language} block"
    # gevent's setup would patch the whole test run. test_gevent.py tries it in a process of its own.
    return "".join(block for block in found if "gevent.monkey" not in block)


@pytest.mark.parametrize("page", [*(f"guide/{name}.md" for name in GUIDES), "reference/python.md"])
def test_a_page_shows_what_its_code_prints(
    page: str, godwit_cluster: DevCluster, godwit_client: godwit.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    code = blocks(page, "python").replace("127.0.0.1:7420", godwit_cluster.endpoints[0])
    exec(compile(code, page, "exec"), {"godwit": godwit, "db": godwit_client})
    assert capsys.readouterr().out == blocks(page, "text")


def test_the_manuals_own_test_passes(godwit_client: godwit.Client) -> None:
    names: dict[str, Any] = {}
    exec(blocks("guide/testing.md", "python"), names)
    names["test_visits_are_counted"](godwit_client)
