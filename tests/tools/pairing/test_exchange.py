"""What each side of an invitation stores and reports, with both sides in one process."""

import asyncio
import contextlib
import functools
import os
import socket
import sys
import time
from unittest.mock import AsyncMock

import pytest

from covey.errors import CoveyError, ProtocolError, ResourceError
from covey.security.member_files import make_folder, secret_path, seeds_of, stored_modes, system_store
from covey.security.passphrase import Cost
from covey.security.secret import Secret, Successor
from covey.security.trust.authority import Authority
from covey.security.trust.issuer import Issuer
from covey.system.own_folders import config_folder
from covey.tools.commands import invite
from covey.tools.main import run
from covey.tools.pairing import exchange
from covey.tools.pairing.channel import PairingChannel
from covey.tools.pairing.code import Code
from covey.tools.pairing.exchange import AlreadyMember, RetiredSecret, SecretOffer, receive_membership
from covey.tools.pairing.invitation import Invitation, Unconfirmed
from covey.tools.pairing.search import Search
from covey.tools.passphrases import Passphrases

CODE = Code("69", "bacon-zenith")
OURS, THEIRS = Secret(b"O" * 32), Secret(b"T" * 32)


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


@pytest.fixture
def pair(monkeypatch, loopback):
    """Return a function that runs the command's side against `joiner(line)`, without mDNS; it returns both results."""

    async def pair(offer, joiner, approval=None):
        started = asyncio.get_running_loop().create_future()

        async def announce(invited, stack):
            invited.code = CODE
            invited.timeout = 60
            started.set_result(invited)
            return True

        async def join():
            invited = await started
            reader, writer = await asyncio.open_connection("127.0.0.1", invited.port)
            with contextlib.closing(writer):
                line = await PairingChannel.join(reader, writer, CODE)
                line.invitation = invited
                return await joiner(line)

        monkeypatch.setattr(Invitation, "_announce", announce)
        monkeypatch.setattr(Search, "__aenter__", AsyncMock())
        invitation = functools.partial(Invitation, (loopback,))
        current_offer = AsyncMock(return_value=offer)
        inviting = invite._invite(invitation, lambda _: None, current_offer, approval, as_json=False)
        return await asyncio.gather(inviting, join(), return_exceptions=True)

    return pair


def store(secret):
    make_folder("lab")
    secret.save(secret_path("lab"))


def joiner(**options):
    return lambda line: receive_membership(line, "cellar", **options)


def authority(folder, mesh="lab"):
    Issuer.create(folder, mesh, None)
    options = {**dict.fromkeys(invite._AUTHORITY_OPTIONS, ()), "valid": 3600}
    return invite._Approval(str(folder), Passphrases(), options)


@pytest.mark.promise("invitations")
@pytest.mark.parametrize("ending", ["close", "invalid", "other text", "silence"])
async def test_the_owner_learns_who_has_the_secret_without_a_confirmation(pair, capsys, ending):
    async def onlooker(line):
        if ending == "silence":
            line.invitation.exchange_timeout = 0.05
        await line.send(b"onlooker")
        await line.receive()
        if ending == "invalid":
            line._sent += 1
        if ending in ("invalid", "other text"):
            await line.send(b"no")
        if ending != "close":
            await line.receive()

    error, _ = await pair(SecretOffer("lab", (), THEIRS.text()), onlooker)
    assert isinstance(error, Unconfirmed)
    assert "the secret was sent to onlooker at 127.0.0.1, which did not confirm" in str(error)
    assert "sending the secret to onlooker" in capsys.readouterr().err


@pytest.mark.integration
async def test_the_certified_name_and_its_namesakes_are_reported(pair, tmp_path, monkeypatch, capsys):
    approval = await asyncio.to_thread(authority, tmp_path / "authority")
    request = exchange._request
    monkeypatch.setattr(exchange, "_request", lambda folder, name, *rest: request(folder, "boss", *rest))
    for machine in ("first", "second"):
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / machine))
        assert (await pair(SecretOffer("lab"), joiner(), approval))[0] == 0
        output = capsys.readouterr()
        assert "boss is a member of the mesh 'lab'" in output.out
    assert "there is another boss" in output.err


@pytest.mark.integration
@pytest.mark.parametrize("has_own_passphrase", [False, True])
def test_a_member_with_locked_keys_invites_through_a_seed(tmp_path, monkeypatch, has_own_passphrase):
    monkeypatch.chdir(tmp_path)
    own = "battery staple" if has_own_passphrase else "correct horse"
    for name, text in (("owner", "correct horse"), ("member", own)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o600)
    Issuer.create("lab.authority", "lab", b"correct horse", Cost(1, 8))
    request = os.path.join(make_folder("lab"), "request")
    assert run(["join", "request", "--mesh", "lab", "--passphrase-file", "member"]) == 0
    assert run(["join", "approve", request, "--yes", "-o", "granted", "--passphrase-file", "owner"]) == 0
    assert run(["join", "accept", "granted"]) == 0
    if has_own_passphrase:
        monkeypatch.setenv("COVEY_PASSPHRASE_FILE", "member")

    # Like a pipe, a descriptor yields its passphrase only once.
    with open("owner", "rb") as file:
        approval = invite._Approval("lab.authority", Passphrases(descriptor=file.fileno()), {})
        (point,) = invite._rendezvous_points(SecretOffer("lab", ("127.0.0.1",)), approval)
    assert point.seed == "127.0.0.1"


async def test_a_machine_with_the_code_has_time_to_type_its_passphrase(pair):
    async def slow(line):
        line.invitation.timeout = 0.01
        await line.send(b"cellar")
        await line.receive()
        await asyncio.sleep(0.1)
        await line.send(b"stored")

    assert await pair(SecretOffer("lab", (), THEIRS.text()), slow) == [0, None]


async def test_a_machine_with_locked_keys_joins_without_a_prompt(pair, tmp_path):
    approval = await asyncio.to_thread(authority, tmp_path / "authority")
    file = tmp_path / "passphrase"
    file.write_text("correct horse")
    file.chmod(0o600)
    # The first round creates and locks the keys, and the second opens them as COVEY_PASSPHRASE_FILE does.
    for is_typed in (True, False):
        passphrases = Passphrases(str(file), is_typed=is_typed)
        status, joined = await pair(SecretOffer("lab"), joiner(passphrases=passphrases), approval)
        assert status == 0
    with pytest.raises(CoveyError, match="protected by a passphrase"):
        await asyncio.to_thread(Authority, os.path.dirname(joined.path))


@pytest.mark.parametrize(
    "offer",
    [
        *(SecretOffer(mesh, (), THEIRS.text()) for mesh in ("", "..", "a\0", "a\x1b[2J", "x" * 256)),
        *(SecretOffer("lab", (seed,), THEIRS.text()) for seed in ("", "udp://a", "a b", "a:99999")),
        SecretOffer("lab", ("a",) * 65, THEIRS.text()),
        SecretOffer("lab", (), "no secret"),
    ],
)
async def test_an_invalid_offer_stores_nothing(pair, offer):
    _, error = await pair(offer, joiner())
    assert isinstance(error, CoveyError)
    assert not await asyncio.to_thread(os.path.lexists, config_folder())


@pytest.mark.integration
async def test_a_certificate_for_another_mesh_is_refused(pair, tmp_path):
    approval = await asyncio.to_thread(authority, tmp_path / "authority", "farm")
    _, error = await pair(SecretOffer("lab"), joiner(), approval)
    assert isinstance(error, ProtocolError)
    assert stored_modes("lab") == ()


@pytest.mark.promise("invitations")
@pytest.mark.integration
@pytest.mark.parametrize("offered", ["secret", "authority"])
@pytest.mark.parametrize("stored", ["secret", "authority"])
async def test_a_membership_is_replaced_only_on_request(pair, tmp_path, stored, offered):
    async def join(mode, secret, **options):
        if mode == "secret":
            return (await pair(SecretOffer("lab", (), secret.text()), joiner(**options)))[1]
        approval = await asyncio.to_thread(authority, tmp_path / os.urandom(4).hex())
        return (await pair(SecretOffer("lab"), joiner(**options), approval))[1]

    first = tmp_path / (await join(stored, OURS)).path
    before = first.read_text()
    assert isinstance(await join(offered, THEIRS), AlreadyMember)
    assert (stored_modes("lab"), first.read_text()) == ((stored,), before)
    inode = first.stat().st_ino
    joined = await join(offered, THEIRS, replace=True)
    if stored == offered == "secret" and sys.platform != "win32":
        assert first.stat().st_ino == inode  # A container may mount this file.
    assert (stored_modes("lab"), (tmp_path / joined.former).read_text()) == ((offered,), before)
    if offered == "authority":
        assert Authority(first.parent).name == "cellar"


@pytest.mark.parametrize(("stored", "offered"), [(0, 0), (0, 1), (1, 0), (1, 2), (2, 1)])
async def test_joining_the_same_mesh_again_keeps_the_newer_state_of_a_rotation(pair, stored, offered):
    rotating, begins = Secret(b"O" * 32), int(time.time()) + 100
    rotating.succeed(Successor(b"T" * 32, begins, begins + 10), begins)
    states = [OURS, rotating, THEIRS]
    store(states[stored])
    assert (await pair(SecretOffer("lab", (), states[offered].text()), joiner()))[0] == 0
    assert Secret.load(secret_path("lab")).text() == states[max(stored, offered)].text()


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("is_rotating", [False, True])
@pytest.mark.parametrize("scope", ["user", "machine"])
async def test_a_retired_secret_is_refused_until_its_backup_is_deleted(pair, scope, is_rotating, replace):
    async def join(secret, **options):
        return (await pair(SecretOffer("lab", (), secret.text()), joiner(**options)))[1]

    place = {"store": system_store()} if scope == "machine" else {}
    await join(THEIRS, **place)
    backup = (await join(OURS, replace=True, **place)).former
    retired = Secret(b"T" * 32)
    if is_rotating:
        begins = int(time.time()) + 100
        retired.succeed(Successor(b"N" * 32, begins, begins + 10), begins)

    error = await join(retired, replace=replace)
    assert isinstance(error, RetiredSecret)
    assert "`covey invite --mesh lab` here" in str(error)
    assert backup in str(error)
    assert Secret.load(secret_path("lab")) == OURS

    os.unlink(backup)
    await join(retired, replace=True, **place)
    assert Secret.load(secret_path("lab")) == THEIRS


async def test_the_seed_that_was_used_is_stored_first(pair):
    await pair(SecretOffer("lab", ("localhost", "127.0.0.2:5670"), THEIRS.text()), joiner(seed="127.0.0.2"))
    assert seeds_of("lab") == ("127.0.0.2", "localhost")


async def test_an_invitation_reports_that_its_port_is_in_use():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ResourceError, match=f"TCP port {port}"):
            await Invitation(("127.0.0.1",), None, port=port).__aenter__()


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (["invite", "--new", "--mesh", "lab"], "To invite another machine: covey invite --mesh lab"),
        (["invite", "--mesh", "lab", "--valid", "1h"], "--valid needs --authority"),
        (["invite", "--mesh", "lab", "--valid", "365d"], "--valid needs --authority"),
        (["invite"], "member of 'lab': select it with --mesh lab"),
        (["secret", "new", "covey/lab/secret"], "choose another name"),
    ],
)
def test_mistakes_on_a_member_get_advice_that_keeps_its_secret(
    capsys, monkeypatch, tmp_path, arguments, advice
):
    monkeypatch.chdir(tmp_path)
    store(OURS)
    assert run(arguments) == 2
    errors = capsys.readouterr().err
    assert advice in errors
    assert "remove" not in errors
    assert Secret.load(secret_path("lab")) == OURS
