"""Clients with a fault, which show that the suite can fail. As a program, this is the driver of one."""

import re
import runpy
import secrets
from pathlib import Path

import godwit

# A UUID, with or without its hyphens.
REQUEST_ID = re.compile(rb"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")


def spoil_request_ids(requests: bytes) -> bytes:
    """Gives each attempt an id of its own, which is as good as none. Lengths stay, so framing does too."""
    return REQUEST_ID.sub(lambda id: secrets.token_hex(18)[: len(id[0])].encode(), requests)


def drive_without_noticing_losses() -> None:
    godwit.Lock.held = property(lambda _: True)  # type: ignore[assignment, method-assign]
    runpy.run_path(str(Path(__file__).parents[1] / "python/conformance/driver.py"), run_name="__main__")


if __name__ == "__main__":
    drive_without_noticing_losses()
