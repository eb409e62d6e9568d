"""Findings about topic multicast: whether it arrives, and whether the switch floods it. Does no I/O."""

from collections.abc import Iterator, Mapping

from covey.mesh.topics.multicast.wire import PORT

from .facts import Finding, MulticastFacts, ProbeResults, note, ok, warning

_STOP_FLOODING = (
    "enable IGMP snooping and an IGMP querier on the switch; or set COVEY_MULTICAST=0 on the publishers"
)
_MAX_LOSS = 1 / 7
"""A subscriber that loses a larger fraction falls back to TCP."""
_WANTED_BUFFER = 4 << 20
_MIN_UNWANTED = 100
"""Fewer unwanted datagrams may be probes, or stragglers from a group that this host has just left."""


def diagnose_multicast(facts: MulticastFacts, peer: str) -> Iterator[Finding]:
    """Yield the findings of the test with another doctor."""
    if facts.error:
        text = f"multicast for topics was not tested with {peer}: {facts.error}"
        yield note("topic multicast", text, f"check that the doctor still runs on {peer}, and try again")
        return
    yield _arrival(facts.outbound, f"to {peer}", peer)
    yield _arrival(facts.inbound, f"from {peer}", "this host")
    if facts.is_wireless:
        text = f"{peer} or this host uses Wi-Fi, so topics on this link use TCP by default"
        remedy = "connect all members by cable, or set COVEY_MULTICAST=1 to override"
        yield note("topic multicast", text, remedy)
    if 0 < facts.max_receive_buffer < _WANTED_BUFFER:
        text = (
            f"an unprivileged subscriber on this host buffers only {facts.max_receive_buffer} bytes, "
            "so large messages return to TCP if either end computes between them"
        )
        yield note("topic multicast", text, f"sudo sysctl net.core.rmem_max={_WANTED_BUFFER}")
    if facts.is_flooded:
        text = (
            "the switch floods multicast to hosts that did not ask for it: "
            "busy topics would also load its Wi-Fi access points and slow devices"
        )
        yield note("flooding", text, f"if it has any, {_STOP_FLOODING}")
    elif facts.is_flooded is None:
        text = "only root on Linux can test whether the switch floods multicast"
        yield note("flooding", text, "run the doctor as root on either host")
    elif facts.outbound.arrived and facts.inbound.arrived:
        yield ok("flooding", "the switch sends multicast only to hosts that asked for it")


def _arrival(series: ProbeResults, direction: str, receiver: str) -> Finding:
    subject = f"multicast for topics {direction}"
    counts = f"({series.arrived} of {series.sent})"
    if not series.arrived:
        remedy = (
            f"accept UDP port {PORT} in the firewall of {receiver}; "
            "if the switch uses IGMP snooping, enable an IGMP querier; check that the MTUs are equal"
        )
        text = f"{subject} does not arrive, so each subscriber costs a TCP copy"
        return warning("topic multicast", text, remedy)
    if series.arrived < series.sent * (1 - _MAX_LOSS):
        remedy = "check the cables, and the switch's storm control or multicast rate limit"
        return warning("topic multicast", f"{subject} is lossy {counts}", remedy)
    return ok("topic multicast", f"{subject} arrives {counts}")


def diagnose_unwanted(counts: Mapping[str, int], *, suggests_test: bool) -> list[Finding]:
    """Return the findings about topics that reach this host although it has not joined their groups."""
    findings = [
        warning(
            "flooding",
            f"the switch floods {name} with topics that this host has not subscribed to",
            _STOP_FLOODING,
        )
        for name, count in counts.items()
        if count >= _MIN_UNWANTED
    ]
    if suggests_test and not findings:
        text = "it takes two hosts to test whether multicast for topics arrives, and whether the switch floods it"
        remedy = "run `covey doctor --answer` on another host, and `covey doctor HOST` here as root"
        findings.append(note("flooding", text, remedy))
    return findings
