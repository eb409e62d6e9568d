"""A node whose secret is mounted as one file, as Docker Compose does."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from covey.security.secret import Secret
from tests.conftest import LanFactory

pytestmark = pytest.mark.lan

_NODE = """
import logging, sys, covey.blocking

logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="%(levelname)s %(message)s")
with covey.blocking.Node():
    print("running", flush=True)
    sys.stdin.read()
"""


@pytest.mark.promise("new-secret")
async def test_it_follows_a_new_secret_and_reports_a_replaced_file(lan: LanFactory, tmp_path: Path) -> None:
    (host,) = lan(["container"]).hosts
    file, mounted, other = (str(tmp_path / name) for name in ("secret", "mounted", "other"))
    for path in (file, mounted, other):
        Secret.generate().save(path)
    await host.run(["mount", "--bind", "-o", "ro", file, mounted])
    node = await host.start([sys.executable, "-c", _NODE], env={"COVEY_SECRET_FILE": mounted})
    await node.read_until("running")

    Secret.generate().save(file, overwrite=True)
    await node.read_until(f"now uses the secret in {mounted}")

    await asyncio.to_thread(os.replace, other, file)
    line = await node.read_until("restart the container")
    assert f"ERROR {mounted} was replaced" in line
