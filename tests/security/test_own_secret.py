"""A node without credentials uses a secret that belongs to its account."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from msgspec.structs import replace

import covey
from covey.errors import KeyFileError
from covey.mesh.environment import read_options
from covey.security.member_files import SecretSource, memberships, secret_path
from covey.security.own_secret import load_own_secret, make_membership, own_secret_path
from covey.testing import network
from covey.tools.doctor.network import own_mesh
from covey.tools.nodes import secret_of
from tests.accounts import ADA, BOB, SERVICE, access, machine, root  # noqa: F401


def test_simultaneous_first_uses_agree_on_one_secret():
    with ThreadPoolExecutor(8) as pool:
        first, *others = pool.map(load_own_secret, ["lab"] * 8)
    assert others == [first] * 7
    assert load_own_secret("yard") != first
    assert memberships() == {}


def test_a_shared_secret_is_a_membership_and_never_the_own_one_again():
    shared = load_own_secret("lab")
    make_membership("lab", shared)
    assert covey.Secret.load(secret_path("lab")) == shared
    os.unlink(secret_path("lab"))
    assert load_own_secret("lab") != shared


def test_accounts_are_separate_but_sudo_shares_the_users_secret(machine):  # noqa: F811
    with machine.sudo():
        secret = load_own_secret("lab")
    with machine.user(ADA):
        assert load_own_secret("lab") == secret
        assert access(own_secret_path("lab")) == (ADA, ADA, 0o600)
    with machine.user(BOB):
        assert load_own_secret("lab") != secret
    with machine.user(SERVICE), pytest.raises(KeyFileError, match=r"--system.*COVEY_SECRET_FILE.*=open"):
        load_own_secret("lab")


def test_the_doctor_foresees_that_a_secret_cannot_be_stored(machine):  # noqa: F811
    own_mesh(options := read_options({"mesh": "lab"}))  # Other users may be unable to import its modules.
    options = replace(options, trust=replace(options.trust, source=SecretSource.OWN_IF_STORED))
    with machine.user(BOB):
        assert not own_mesh(options).membership
    assert not os.listdir(machine.folder / "bob")
    with machine.user(SERVICE):
        (finding,) = own_mesh(options).membership
    assert "COVEY_SECRET_FILE" in finding.remedy


@pytest.mark.parametrize("create", [covey.Node, covey.Node.from_environment])
def test_each_test_network_has_a_secret_that_is_never_stored(create):
    async def secrets(early):
        async with early, covey.Node() as late:
            return secret_of(early), secret_of(late)

    found = []
    for _ in range(2):
        early = create()
        uuid = early.uuid
        with network():
            found += covey.run(secrets(early))
        assert early.uuid == uuid
    assert found[0] == found[1] != found[2] == found[3]
    assert not Path(os.environ["XDG_CONFIG_HOME"]).exists()
