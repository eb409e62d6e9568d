"""The doctor's findings about this machine's certificate."""

import time

import pytest

from covey.mesh.trust.authority import AuthorityTrust
from covey.mesh.trust.secret import SecretTrust
from covey.security.secret import Secret
from covey.tools.doctor.facts import Verdict
from covey.tools.doctor.membership import diagnose_membership
from tests.marks import not_on_windows
from tests.mesh.key_helpers import CertificateAuthority


@pytest.mark.parametrize(
    ("later", "verdict", "text", "remedy"),
    [
        (0, Verdict.OK, "for 'robot arm', is valid until", ""),
        (3590, Verdict.WARNING, "expires at", "covey authority renew 'robot arm'"),
        (9000, Verdict.FAULT, "contains an expired certificate", "covey authority renew 'robot arm'"),
    ],
)
@not_on_windows("it expects the quotes and paths of a POSIX shell")
def test_a_certificate_that_expires_or_has_expired_is_reported(tmp_path, later, verdict, text, remedy):
    now = time.time() + later
    trust = AuthorityTrust(CertificateAuthority(tmp_path).member("robot arm"), "lab", clock=lambda: now)
    (finding,) = diagnose_membership(trust, now)
    assert finding.verdict is verdict
    assert text in finding.text
    assert remedy in finding.remedy


def test_a_revoked_machine_is_reported(tmp_path):
    ca = CertificateAuthority(tmp_path)
    member = ca.member("robot")
    trust = AuthorityTrust(member, "lab")
    trust.apply_list(ca.revoke(member))
    (finding,) = diagnose_membership(trust, time.time())
    assert (finding.verdict, "revoked" in finding.text) == (Verdict.FAULT, True)


def test_members_of_a_secret_mesh_have_no_certificate():
    assert diagnose_membership(SecretTrust(Secret(bytes(range(32))), "lab"), 0.0) == []
