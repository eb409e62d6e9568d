"""Endpoints of seeds, which are gossip hubs on a known port."""

from covey.endpoint import parse_tcp
from covey.errors import EndpointError

SEED_PORT = 5670
"""Default TCP port of seeds; the same number as the beacon's UDP port."""


def seed_endpoint(seed: str) -> str:
    """Return the endpoint of a seed given as `host`, `host:port`, `[v6]`, `[v6]:port` or `tcp://host:port`.

    Raises:
        EndpointError: the seed is invalid.
    """
    text = seed.strip()
    if "://" not in text:
        is_bracketed = text.startswith("[")
        outside_brackets = text.rpartition("]")[2] if is_bracketed else text
        has_port = outside_brackets.count(":") == 1
        is_bare_ipv6 = text.count(":") > 1 and not is_bracketed
        if is_bare_ipv6:
            text = f"[{text}]"
        text = f"tcp://{text}" if has_port else f"tcp://{text}:{SEED_PORT}"
    elif not text.startswith("tcp://"):
        raise EndpointError(seed, "the endpoint of a seed must be tcp://HOST:PORT")
    return f"tcp://{parse_tcp(text, for_bind=False)}"
