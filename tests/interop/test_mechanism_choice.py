"""One port for NOISE and CURVE: libzmq clients among the members of a mesh."""

import asyncio

import pytest

import covey
from covey.security.choice import ServerChoice
from covey.security.curve.security import GuestServer
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest
from covey.security.z85 import decode_z85
from tests.interop.conftest import LibzmqFactory

pytestmark = pytest.mark.interop


async def test_libzmq_and_a_member_talk_to_the_same_port(libzmq: LibzmqFactory) -> None:
    home, away = covey.CurveKeys.generate(), covey.CurveKeys.generate()
    peer = await libzmq()
    public, private = await peer.curve_keypair()

    def judge(request: AuthenticationRequest) -> AuthenticationReply:
        is_known = request.credentials[0] in (away.public_bytes, decode_z85(public))
        return AuthenticationReply(200 if is_known else 400)

    security = ServerChoice(covey.NoiseServer(home, judge), GuestServer(home, judge))
    outsider_public, outsider_private = await peer.curve_keypair()
    async with (
        asyncio.timeout(60),
        covey.Pull(security=security, peer_info=True) as pull,
        covey.Push(security=covey.NoiseClient(away, home.public)) as push,
    ):
        endpoint = await pull.bind("tcp://127.0.0.1:*")
        server = {"curve_serverkey": home.public}
        outsider = await peer.open(
            "PUSH", **server, curve_publickey=outsider_public, curve_secretkey=outsider_private
        )
        await outsider.connect(endpoint)
        foreign = await peer.open("PUSH", **server, curve_publickey=public, curve_secretkey=private)
        await foreign.connect(endpoint)
        await push.connect(endpoint)
        await push.send(b"member")
        await foreign.send(b"libzmq")
        heard = {}
        for _ in range(2):
            message = await pull.recv_message()
            assert message.peer is not None
            heard[message.frames[0]] = message.peer.mechanism
        assert heard == {b"member": "NOISE", b"libzmq": "CURVE"}
