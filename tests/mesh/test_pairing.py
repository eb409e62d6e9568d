"""The advice for machines and accounts that have different secrets."""

import pytest

from covey.mesh.pairing import pairing_remedy, seed_remedy
from covey.security.member_files import SecretSource
from covey.security.secret import Secret


@pytest.mark.parametrize(
    "remedy",
    [
        lambda secret: pairing_remedy(secret, "lab"),
        lambda secret: pairing_remedy(secret, "lab", is_local=True),
        lambda secret: seed_remedy(secret, "lab", "tcp://server:5670"),
    ],
    ids=["machine", "account", "seed"],
)
def test_a_member_is_first_told_to_fetch_a_secret_that_it_may_have_missed(remedy):
    secret = Secret.generate()
    secret.source = SecretSource.MEMBERSHIP
    first, _, rest = remedy(secret).partition("; ")
    assert "run `covey invite --mesh lab" in first
    assert first.endswith("there, and the command that it prints here, with --replace")
    assert "--replace" not in rest
    assert "` here" not in rest
