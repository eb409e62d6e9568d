"""Messages between members and hubs cannot be forged, in any security mode."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from covey.discovery.relay.wire import Wait, decode, encode
from covey.errors import ProtocolError
from covey.mesh.trust.authority import AuthorityTrust
from covey.mesh.trust.pinned import PinnedTrust
from covey.mesh.trust.secret import SecretTrust
from covey.mesh.trust_mode import Trust
from covey.security.secret import Secret
from tests.mesh.key_helpers import CertificateAuthority, Pins

pytestmark = pytest.mark.usefixtures("short_secret_chain")


@pytest.fixture(params=["secret", "pinned", "authority"])
def join(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[str], Trust]:
    """Return a function that makes a member. None of them has met another one."""
    if request.param == "secret":
        value = os.urandom(32)
        return lambda _: SecretTrust(Secret(value), "lab")
    if request.param == "authority":
        ca = CertificateAuthority(tmp_path)
        return lambda name: AuthorityTrust(ca.member(name), "lab")
    pins = Pins(tmp_path)
    members = {name: pins.member(name) for name in ("hub", "robot", "thief")}
    return lambda name: PinnedTrust(type(members[name])(pins.pinned, members[name].keys), "lab")


@pytest.mark.promise("identity")
def test_members_cannot_impersonate_each_other_to_a_hub(join: Callable[[str], Trust]) -> None:
    hub, robot, thief = (join(name) for name in ("hub", "robot", "thief"))
    uuid = robot.new_id()
    for sender, is_right in ((thief, False), (robot, True), (thief, False)):
        message = Wait(uuid, 5, bytes(16))
        if is_right:
            assert decode(encode(message, sender.requests()), hub.requests()) == message
        else:
            with pytest.raises(ProtocolError, match="not from the member"):
                decode(encode(message, sender.requests()), hub.requests())


def test_a_changed_message_is_refused(join: Callable[[str], Trust]) -> None:
    hub, robot = join("hub"), join("robot")
    data = encode(Wait(robot.new_id(), 5, bytes(16)), robot.requests())
    for at in range(7, len(data)):
        changed = data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :]
        with pytest.raises(ProtocolError):
            decode(changed, hub.requests())


@pytest.mark.integration
def test_hubs_refuse_revoked_members_and_accept_returning_ones(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    was_away, former, other = (ca.member(name) for name in ("was away", "former", "other"))
    away, out, hub = (AuthorityTrust(credentials, "lab") for credentials in (was_away, former, other))
    hub.apply_list(ca.revoke(former))
    hub._epochs.sealing_number = hub._epochs.newest  # as it does after a few seconds
    with pytest.raises(ProtocolError):
        decode(encode(Wait(out.new_id(), 5, bytes(16)), out.requests()), hub.requests())
    message = Wait(hub.new_id(), 5, bytes(16))
    assert decode(encode(message, hub.requests()), away.requests()) == message


def test_a_certificate_of_maximum_size_fits_into_a_message(tmp_path: Path) -> None:
    from covey.security.trust.patterns import Patterns
    from covey.security.trust.permissions import Permissions

    ca = CertificateAuthority(tmp_path)
    many = Permissions(Patterns(tuple(os.urandom(60).hex() for _ in range(64))))
    hub, robot = (AuthorityTrust(ca.member(*arguments), "lab") for arguments in (("hub",), ("robot", many)))
    assert len(robot.encoded_certificate()) > 7000
    message = Wait(robot.new_id(), 5, bytes(16))
    assert decode(encode(message, robot.requests()), hub.requests()) == message
