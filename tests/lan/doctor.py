"""Runs `covey doctor` on a host, and searches its findings."""

import json
import sys
from typing import Any

from .host import Host

COVEY = [sys.executable, "-m", "covey"]


class Examination:
    """The doctor's exit status and findings."""

    def __init__(self, status: int, output: str, errors: str) -> None:
        assert errors == "", errors
        self.status = status
        self.findings: list[dict[str, Any]] = [json.loads(line) for line in output.splitlines()]

    def says(self, check: str, verdict: str, *words: str) -> dict[str, Any]:
        """Return the finding of a check that has this verdict and all these words."""
        for found in self.findings:
            text = f"{found['text']} {found['remedy']}"
            if (found["check"], found["verdict"]) == (check, verdict) and all(word in text for word in words):
                return found
        raise AssertionError(f"no {verdict} of {check} with {words} in\n{self}")

    def faults(self) -> set[str]:
        return {found["check"] for found in self.findings if found["verdict"] == "fault"}

    def __str__(self) -> str:
        return "\n".join(f"{found['verdict']:8} {found['check']}: {found['text']}" for found in self.findings)


async def doctor(host: Host, *words: str, wait: float = 0.3) -> Examination:
    done = await host.run([*COVEY, "doctor", "--json", "--wait", str(wait), *words], check=False)
    return Examination(done.status, done.output, done.errors)


async def answering(host: Host, *words: str) -> None:
    program = await host.start([*COVEY, "doctor", "--answer", *words])
    await program.readline()
