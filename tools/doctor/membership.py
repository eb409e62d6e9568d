"""Checks this machine's own certificate."""

import time

from covey.errors import OptionError
from covey.mesh.trust_mode import Trust
from covey.system.shell import shell_command

from .facts import Finding, fault, ok, warning


def diagnose_membership(trust: Trust, now: float) -> list[Finding]:
    """Check this machine's certificate at Unix time `now`; meshes without certificates have no findings."""
    certificate = trust.certificate
    if certificate is None:
        return []
    try:
        trust.check()
    except OptionError as error:
        text, _, remedy = error.reason.partition("; ")
        return [fault("certificate", text, remedy)]
    ends = time.strftime("%Y-%m-%d %H:%M", time.localtime(certificate.not_after))
    if now >= certificate.renew_from:
        remedy = f"covey authority renew {shell_command(certificate.name)}, then covey join accept"
        return [warning("certificate", f"this machine's certificate expires at {ends}", remedy)]
    return [ok("certificate", f"this machine's certificate, for {certificate.name!r}, is valid until {ends}")]
