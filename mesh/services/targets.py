"""Finds the peer that a caller has named."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from uuid import UUID

import msgspec

from covey.util.suggestions import closest
from covey.util.values import Value

from ..headers import HEADER_HOST, MAX_STRING
from ..names import dns_label
from ..peer import Peer
from ..trust_mode import Trust


class _Machine(Value):
    """The field of a node's catalog details that has the machine's current host name."""

    host: str


def name_of(peer: Peer, authority: Trust | None) -> str:
    """Return the name under which a peer's answers are reported. A certificate overrides the chosen name."""
    if authority is None:
        return peer.name
    certified_name = authority.name_of(peer.public_key or b"")
    return certified_name or peer.uuid.hex


def matching(
    peers: Sequence[Peer],
    name: str,
    service: str,
    authority: Trust | None,
    details_of: Callable[[Peer], str],
    suffix: str = "",
) -> list[Peer]:
    """Return the peers that a name or uuid stands for; of several, those that offer the service.

    A certified name takes precedence over chosen ones. Last comes the name of a machine, as the catalog shows it.

    Args:
        details_of: returns what a peer states for the catalog.
        suffix: a regular expression for an ending that may have been omitted from the name.
    """
    if authority is not None:
        certified = [peer for peer in peers if name_of(peer, authority) == name]
        if certified:
            offering = _prefer(certified, lambda peer: service in peer.services)
            return _prefer(offering, lambda peer: peer.name == name)

    found = [peer for peer in peers if _is_id_of(peer.uuid, name)]
    if not found:
        found = [peer for peer in peers if peer.name == name]
    if not found and suffix:
        found = [peer for peer in peers if re.fullmatch(re.escape(name) + suffix, peer.name)]
    if not found:
        label = dns_label(name)
        if not label:
            return []
        found = [peer for peer in peers if _machine_of(peer, authority, details_of(peer)) == label]
    return _prefer(found, lambda peer: service in peer.services)


def _prefer(peers: list[Peer], is_preferred: Callable[[Peer], bool]) -> list[Peer]:
    """Return the preferred peers, or all if there are none."""
    preferred = list(filter(is_preferred, peers))
    return preferred or peers


def _machine_of(peer: Peer, authority: Trust | None, details: str) -> str:
    if authority is not None:
        name = name_of(peer, authority)
    elif name := peer.headers.get(HEADER_HOST, ""):
        with suppress(msgspec.DecodeError, RecursionError):
            name = msgspec.json.decode(details, type=_Machine).host or name
    return dns_label(name[:MAX_STRING])


def why_not_found(peers: Sequence[Peer], name: str, found: Sequence[Peer]) -> str:
    """Return why `matching` did not find exactly one peer."""
    if found:
        names = sorted({peer.name for peer in found})
        are_names_distinct = len(names) == len(found)
        choices = names if are_names_distinct else [str(peer.uuid) for peer in found]
        return f"{len(found)} nodes have the name {name!r}; choose one of {', '.join(choices)}"
    close = closest(name, [peer.name for peer in peers])
    hint = f"; did you mean {close!r}?" if close else ""
    return f"no node has the name {name!r}{hint}"


def _is_id_of(uuid: UUID, text: str) -> bool:
    if len(text) < 32:
        return False  # A uuid has 32 digits with or without hyphens, so most names are ruled out without formatting it.
    return text in (str(uuid), uuid.hex)
