"""Authentication: passwords, certificates, functions, and a ZAP handler."""

import asyncio
import errno
import os
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from covey.errors import OptionError, UsageError
from covey.messaging import Pull, Push, Rep
from covey.messaging.authenticators import Asking, CertificateDirectory, Passwords
from covey.messaging.events import HandshakeFailure, HandshakeSucceeded
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient, CurveServer
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest
from covey.security.null import Null
from covey.security.plain import PlainClient, PlainServer
from covey.security.z85 import decode_z85
from tests.messaging.helpers import soon
from tests.waiting import until


async def outcome(pull: Pull, security: Any) -> str:
    """Connect a PUSH and return the user id that it got, or why it was refused."""
    events = pull.events()
    async with Push(security=security, linger=0) as push:
        await push.connect(next(iter(pull._endpoints.bindings)))
        async with asyncio.timeout(60):
            async for event in events:
                if isinstance(event, HandshakeSucceeded):
                    return event.peer.user_id
                if isinstance(event, HandshakeFailure):
                    return f"refused: {event.reason}"
    raise AssertionError


@asynccontextmanager
async def bound(security: Any, **options: Any) -> AsyncIterator[Pull]:
    async with Pull(security=security, **options) as pull:
        await pull.bind("tcp://127.0.0.1:*")
        yield pull


async def test_a_valid_password_is_accepted() -> None:
    async with bound(PlainServer(Passwords({"ann": "word"}))) as pull:
        assert await outcome(pull, PlainClient("ann", "word")) == "ann"
        assert "wrong user or password" in await outcome(pull, PlainClient("ann", "guess"))
        assert "wrong user or password" in await outcome(pull, PlainClient("bob", "word"))


async def test_certificates_are_reloaded_when_they_change(tmp_path: Path) -> None:
    server, ann = CurveKeys.generate(), CurveKeys.generate()
    async with bound(CurveServer(server, CertificateDirectory(tmp_path))) as pull:
        assert "unknown key" in await outcome(pull, CurveClient(ann, server.public))
        await asyncio.to_thread(ann.save, tmp_path / "ann.cert")
        assert await outcome(pull, CurveClient(ann, server.public)) == ann.public
        await asyncio.to_thread(shutil.rmtree, tmp_path)
        await asyncio.to_thread(tmp_path.mkdir)
        assert "unknown key" in await outcome(pull, CurveClient(ann, server.public))


@pytest.mark.parametrize("removal", ["delete", "rename"])
async def test_a_peer_whose_key_is_removed_is_disconnected(tmp_path: Path, monkeypatch, removal: str) -> None:
    monkeypatch.setattr("covey.messaging.key_watch._INTERVAL", 0.01)
    server, ann, bob = (CurveKeys.generate() for _ in range(3))
    for name, keys in (("ann", ann), ("bob", bob)):
        await asyncio.to_thread(keys.save, tmp_path / f"{name}.key")
        await asyncio.to_thread((tmp_path / f"{name}.key_secret").unlink)
    async with (
        bound(CurveServer(server, CertificateDirectory(tmp_path))) as pull,
        Push(security=CurveClient(ann, server.public), linger=0) as removed,
        Push(security=CurveClient(bob, server.public), linger=0) as staying,
    ):
        for push in (removed, staying):
            await push.connect(next(iter(pull._endpoints.bindings)))
        pipes = pull._connections.pipes
        await until(lambda: len(pipes) == 2)
        (kept,) = (pipe for pipe in pipes if pipe.properties.user_id == bob.public)
        path = tmp_path / "ann.key"
        await asyncio.to_thread(
            path.unlink if removal == "delete" else lambda: path.rename(f"{path}.revoked")
        )
        await until(lambda: list(pipes) == [kept])


async def test_a_lack_of_descriptors_removes_no_key(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("covey.messaging.key_watch._INTERVAL", 0.01)
    server, ann = CurveKeys.generate(), CurveKeys.generate()
    await asyncio.to_thread(ann.save, tmp_path / "ann.key")
    directory = CertificateDirectory(tmp_path)
    async with (
        bound(CurveServer(server, directory)) as pull,
        Push(security=CurveClient(ann, server.public), linger=0) as push,
    ):
        await push.connect(next(iter(pull._endpoints.bindings)))
        await until(lambda: pull._connections.pipes)
        before = list(pull._connections.pipes)
        files = Mock(side_effect=OSError(errno.EMFILE, "too many open files"))
        monkeypatch.setattr(directory, "_files", files)
        await asyncio.to_thread((tmp_path / "other").mkdir)
        await until(lambda: files.call_count > 3)
        assert list(pull._connections.pipes) == before


async def _accepts(folder: Path, keys: CurveKeys) -> bool:
    reply = await CertificateDirectory(folder)(AuthenticationRequest("CURVE", (decode_z85(keys.public),)))
    return reply.status == 200


@pytest.mark.parametrize("keeps_secret", [False, True], ids=["alone", "next to its secret"])
@pytest.mark.parametrize(
    ("name", "is_loaded"),
    [
        *(
            (name, True)
            for name in (
                "ann",
                "ann.cert",
                "ann.txt",
                "ann.key.pub",
                "ann.key.txt",
                "ann.keynes",
                "ann.old.key",
            )
        ),
        *((f"ann.key{ending}", False) for ending in (".revoked", "~", ".bak", ".~1~", "-old", ".2026-01-01")),
        ("ann.key.revoked.txt", False),
    ],
)
async def test_a_certificate_that_was_set_aside_admits_nobody(
    tmp_path: Path, name: str, is_loaded: bool, keeps_secret: bool
) -> None:
    ann = CurveKeys.generate()
    await asyncio.to_thread(ann.save, tmp_path / "ann.key")
    await asyncio.to_thread((tmp_path / "ann.key").rename, tmp_path / name)
    if not keeps_secret:
        await asyncio.to_thread((tmp_path / "ann.key_secret").unlink)
    assert await _accepts(tmp_path, ann) == is_loaded


async def test_a_secret_certificate_alone_admits_its_owner(tmp_path: Path) -> None:
    ann = CurveKeys.generate()
    await asyncio.to_thread(ann.save, tmp_path / "ann.key")
    await asyncio.to_thread((tmp_path / "ann.key").rename, tmp_path / "ann.key_secret~")
    assert await _accepts(tmp_path, ann)


async def _refuses(_: AuthenticationRequest) -> bool:
    return False


@pytest.mark.parametrize("function", [_refuses, lambda _: True, lambda _: None, lambda _: "ann"])
async def test_an_authenticator_that_returns_no_reply_is_told_about_asking(
    function: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    async with bound(Null(function)) as pull:
        assert await outcome(pull, None) == "refused: NULL: refused, 500 the authenticator failed"
    assert "covey.Asking" in caplog.text


async def _later(request: AuthenticationRequest) -> str:
    await asyncio.sleep(0)
    return f"from {request.address} in {request.domain}"


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda _: True, ""),
        (lambda _: False, "refused: NULL: refused, 400 refused"),
        (lambda _: None, "refused: NULL: refused, 400 refused"),
        (lambda _: "", "refused: NULL: refused, 400 refused"),
        (lambda _: 0, "refused: NULL: refused, 400 refused"),
        (lambda _: AuthenticationReply(400, "no"), "refused: NULL: refused, 400 no"),
        (_later, "from 127.0.0.1 in lab"),
        (lambda _: 1 / 0, "refused: NULL: refused, 500 the authenticator failed"),
    ],
)
async def test_a_function_can_act_as_authenticator(function: Callable[..., Any], expected: str) -> None:
    async with bound(Null(Asking(function)), zap_domain="lab") as pull:
        assert await outcome(pull, None) == expected


@asynccontextmanager
async def zap_handler(answer: Callable[[list[bytes]], list[bytes]]) -> AsyncIterator[list[list[bytes]]]:
    """Bind a REP to the ZAP endpoint, and yield the requests that it receives."""
    seen: list[list[bytes]] = []

    async def serve(rep: Rep) -> None:
        while True:
            request = await rep.recv_multipart()
            seen.append(request)
            await rep.send_multipart(answer(request))

    async with Rep() as rep:
        await rep.bind("inproc://zeromq.zap.01")
        task = asyncio.create_task(serve(rep))
        yield seen
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_a_zap_handler_is_asked_about_curve_keys() -> None:
    server, ann = CurveKeys.generate(), CurveKeys.generate()
    metadata = b"\x07X-Group\0\0\0\x05staff"
    async with (
        zap_handler(lambda _: [b"1.0", b"1", b"200", b"OK", b"ann", metadata]) as seen,
        bound(CurveServer(server), zap_domain="lab", routing_id=b"me") as pull,
    ):
        assert await outcome(pull, CurveClient(ann, server.public)) == "ann"
        version, number, domain, address, identity, mechanism, key = seen[0]
        assert (version, number, domain, address, identity) == (b"1.0", b"1", b"lab", b"127.0.0.1", b"me")
        assert (mechanism, len(key)) == (b"CURVE", 32)


@pytest.mark.parametrize(
    "reply",
    [
        [b"1.0", b"1", b"400", b"No", b"", b""],
        [b"1.0", b"2", b"200", b"OK", b"", b""],
        [b"2.0", b"1", b"200", b"OK", b"", b""],
        [b"1.0", b"1", b"200", b"OK", b"", b"\x05bad"],
        [b"1.0", b"1", b"999", b"OK", b"", b""],
        [b"1.0"],
    ],
)
async def test_a_refusing_or_malformed_zap_reply_refuses_the_peer(reply: list[bytes]) -> None:
    async with zap_handler(lambda _: reply), bound(None, zap_domain="lab") as pull:
        assert (await outcome(pull, None)).startswith("refused")


async def test_null_without_a_domain_consults_no_zap_handler() -> None:
    async with zap_handler(lambda _: [b"1.0", b"1", b"400", b"No", b"", b""]) as seen, bound(None) as pull:
        assert await outcome(pull, None) == ""
        assert seen == []


async def test_peers_are_refused_after_the_zap_handler_disappears() -> None:
    async with Rep() as rep, bound(None, zap_domain="lab") as pull:
        await rep.bind("inproc://zeromq.zap.01")
        verdict = asyncio.create_task(outcome(pull, None))
        await soon(rep.recv_multipart())
        await rep.close()
        assert "handler is gone" in await soon(verdict)


async def test_a_received_message_knows_its_sender() -> None:
    async with bound(PlainServer(Passwords({"ann": "word"})), peer_info=True) as pull:
        metadata = {"X-Room": b"7"}
        async with Push(security=PlainClient("ann", "word"), metadata=metadata) as push:
            await push.connect(next(iter(pull._endpoints.bindings)))
            await push.send_many([b"a", [b"b", b"c"], b"d", b"e"])
            message = await soon(pull.recv_message())
            assert (message.frames, message.user_id) == ([b"a"], "ann")
            assert message.peer is not None
            assert message.peer.metadata["X-Room"] == b"7"
            assert await soon(pull.recv_multipart()) == [b"b", b"c"]
            assert await soon(pull.recv()) == b"d"
            assert await soon(pull.recv_many()) == [b"e"]


async def test_asking_for_the_sender_without_the_option_is_an_error() -> None:
    async with Pull() as pull:
        with pytest.raises(UsageError, match="peer_info"):
            await pull.recv_message()


async def test_both_ends_log_a_refused_key_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    server = CurveKeys.generate()
    unknown_client = CurveClient(CurveKeys.generate(), server.public)
    async with (
        bound(CurveServer(server, CertificateDirectory(tmp_path))) as pull,
        Push(security=unknown_client, linger=0, reconnect_ivl=1) as push,
    ):
        await push.connect(next(iter(pull._endpoints.bindings)))
        await until(lambda: push.statistics().handshakes_failed >= 3)
    assert caplog.text.count("unknown key") == 1
    assert caplog.text.count("the peer refused the connection") == 1


async def test_a_server_logs_a_client_that_has_the_wrong_server_key(caplog: pytest.LogCaptureFixture) -> None:
    async with bound(CurveServer(CurveKeys.generate())) as pull:
        await outcome(pull, CurveClient(CurveKeys.generate(), CurveKeys.generate().public))
    assert "check the keys" in caplog.text


async def test_a_certificate_that_is_replaced_by_one_of_the_same_date_is_reloaded(tmp_path: Path) -> None:
    old = CurveKeys.generate()
    new = CurveKeys.generate()
    directory = CertificateDirectory(tmp_path)

    def deploy(keys: CurveKeys) -> None:
        draft = tmp_path / "draft"
        draft.write_text(f'curve\n    public-key = "{keys.public}"\n')
        os.utime(draft, (1, 1))
        draft.replace(tmp_path / "worker.key")

    async def status_of(keys: CurveKeys) -> int:
        reply = await directory(AuthenticationRequest("CURVE", (keys.public_bytes,)))
        return reply.status

    deploy(old)
    assert await status_of(old) == 200
    deploy(new)
    assert (await status_of(old), await status_of(new)) == (400, 200)


def test_the_error_for_a_dict_of_passwords_does_not_show_them():
    with pytest.raises(OptionError, match=r"covey\.Passwords.*got a dict") as refused:
        Pull(security=PlainServer({"ann": "hunter2"}))
    assert "hunter2" not in str(refused.value)
