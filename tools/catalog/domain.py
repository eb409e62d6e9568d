"""The DNS domain of a mesh. This module needs no dnspython."""

import re

from covey.errors import OptionError
from covey.mesh.names import MAX_LABEL, dns_label

DNS_PORT = 8653
"""The port that the manual suggests, and that `covey doctor` tries."""
SELF = "self.addr"
"""The name, below the domain, of the answering agent's own address."""
_MAX_DOMAIN = 120
"""Maximum length of the domain, which leaves room for two more labels."""


def domain_of(mesh: str, chosen: str | None) -> str:
    """Return the chosen domain, or by default `MESH.internal`. Raises OptionError if it is invalid."""
    if chosen is None:
        plain = re.sub(r"[^a-z0-9]+", "-", mesh.lower())[:MAX_LABEL].strip("-")
        return f"{plain or 'covey'}.internal"
    domain = chosen.lower().removesuffix(".")
    has_valid_labels = all(label and dns_label(label) == label for label in domain.split("."))
    if len(domain) > _MAX_DOMAIN or not has_valid_labels:
        raise OptionError("dns-domain", f"must be a domain such as lab.internal; got {chosen!r:.80}")
    return domain
