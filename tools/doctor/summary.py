"""Selects the findings that concern the user, and sums them up. Does no I/O."""

from collections.abc import Collection, Sequence
from typing import Final

from covey.mesh.trust.choice import TrustOptions

from .facts import Finding, Verdict, note, ok

_FOR_OTHER_PROGRAMS: Final = ("multicast route", "names")
"""covey's nodes choose their interface and never look up their own host name, so only a fault matters to them."""
_OPTIONAL: Final = ("tipc", "igmp", "dns", "flooding")
"""For these checks, a note only says that the feature is absent or was not tested."""


def mesh_finding(mesh: str, trust: TrustOptions) -> Finding:
    """Return the finding that says which mesh was examined."""
    if trust.mode == "open":
        return note("mesh", f"the mesh {mesh!r} is open and unencrypted", "`covey status` lists memberships")
    if trust.source.is_private:
        return ok("mesh", f"the mesh {mesh!r} is encrypted, and private to this account until it is paired")
    return ok("mesh", f"the mesh {mesh!r} is encrypted (security mode: {trust.mode})")


def in_use(findings: Sequence[Finding], backends: Collection[str], *, has_peer: bool) -> list[Finding]:
    """Omit the findings about features that are neither in use nor asked for. Faults are always kept.

    Args:
        backends: the discovery backends that the user has selected.
        has_peer: whether the path to another host was tested.
    """
    requested = set(backends)
    if has_peer:
        requested.add("flooding")

    def matters(finding: Finding) -> bool:
        if finding.check in _FOR_OTHER_PROGRAMS:
            return finding.verdict is Verdict.FAULT
        is_absent = finding.check in _OPTIONAL and finding.verdict is Verdict.NOTE
        return not is_absent or finding.check in requested

    return list(filter(matters, findings))


def verdict_line(findings: Sequence[Finding]) -> str:
    """Return the last line of the report."""
    faults = sum(finding.verdict is Verdict.FAULT for finding in findings)
    warnings = sum(finding.verdict is Verdict.WARNING for finding in findings)
    if faults:
        text = f"covey cannot work properly here: fix the {_counted(faults, 'fault')} above"
    elif warnings:
        text = f"no fault was found, but see the {_counted(warnings, 'warning')} above"
    elif any(finding.check == "neighbours" and finding.verdict is Verdict.NOTE for finding in findings):
        text = "no problem was found on this host; to test the path to another: covey doctor HOST"
    else:
        text = "no problem was found"
    return f"verdict: {text}"


def _counted(count: int, noun: str) -> str:
    return noun if count == 1 else f"{count} {noun}s"
