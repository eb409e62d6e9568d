"""etcd as a backend, against a real etcd."""

import asyncio
import base64
import json
import logging
import socket
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
from cryptography.hazmat.primitives import serialization

from covey.discovery.etcd import EtcdSource, EtcdStore, OpenRecords, SealedRecords
from covey.discovery.etcd.gateway import Gateway
from covey.discovery.etcd.wire import AUTHENTICATE, PUT, RANGE, VERSION, put_request
from covey.discovery.medium import Announcement
from covey.discovery.sighting import Sighting
from covey.errors import (
    AuthenticationFailed,
    CoveyError,
    OptionError,
    PeerRefused,
    ProtocolError,
    ResourceError,
)
from covey.security.mesh_seals import RecordSealer
from covey.security.secret import Secret
from covey.tools.doctor.facts import Verdict
from covey.tools.doctor.servers import check_etcd
from covey.util import timeouts
from tests.discovery.etcd_server import EtcdServer, make_certificates
from tests.discovery.sighting_log import SightingLog
from tests.waiting import until

pytestmark = pytest.mark.integration

KEY = bytes(range(32))
TTL = 10
"""Record lifetime in seconds, longer than any stall on a busy machine."""
FAREWELL = 60
"""Goodbye timeout in seconds, long enough for a busy machine."""


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[EtcdServer]:
    async with EtcdServer(tmp_path) as running:
        yield running


def node(url: str, log: SightingLog, uuid: UUID, port: int = 4001, **options: object) -> EtcdSource:
    store = options.pop("store", None) or EtcdStore((url,), ttl=TTL)
    return EtcdSource(
        Announcement(uuid, port, KEY), log, store, host="10.1.2.3", farewell=FAREWELL, **options
    )  # type: ignore[arg-type]


def sealed(mesh: str, name: bytes) -> SealedRecords:
    secret = Secret(bytes(32))
    return SealedRecords(RecordSealer(secret, mesh, "etcd"), secret.derive("etcd tag", mesh)[:16], name, 1)


@pytest.mark.interop
async def test_two_nodes_find_each_other_and_leave(server: EtcdServer) -> None:
    first, second = SightingLog(), SightingLog()
    one, two = uuid4(), uuid4()
    async with node(server.url, first, one) as here:
        await here.wait_started()
        async with node(server.url, second, two, 4002) as there:
            seen = await first.meets(two)
            assert (seen.endpoint, seen.via, seen.public_key) == ("tcp://10.1.2.3:4002", "etcd", None)
            assert (await second.meets(one)).endpoint == "tcp://10.1.2.3:4001"
            await there.wait_started()
            assert len(await server.keys()) == 2
        await first.loses(two)
        assert await server.keys() == [f"/covey/1/open/covey/{one.hex}"]
        assert len(here.core.known) == here.core.counts["lost"] == 0
    assert await server.keys() == []


@pytest.mark.interop
async def test_a_mesh_does_not_see_another_one(server: EtcdServer) -> None:
    logs = [SightingLog() for _ in range(4)]
    one, two = uuid4(), uuid4()
    async with (
        node(server.url, logs[0], one, codec=sealed("lab", b"a")),
        node(server.url, logs[1], two, 4002, codec=sealed("lab", b"b")),
        node(server.url, logs[2], uuid4(), 4003, codec=sealed("other", b"c")) as other_mesh,
        node(server.url, logs[3], uuid4(), 4004, codec=OpenRecords("lab")) as outsider,
    ):
        seen = await logs[0].meets(two)
        assert (seen.endpoint, seen.public_key) == ("tcp://10.1.2.3:4002", KEY)
        await logs[1].meets(one)
        await other_mesh.wait_started()
        await outsider.wait_started()
        printed = await server.control("get", "/", "--prefix", "-w", "json")
        stored = json.loads(printed)["kvs"]
        entries = [(base64.b64decode(entry["key"]), base64.b64decode(entry["value"])) for entry in stored]
        lengths = [len(value) for key, value in entries if key.startswith(b"/covey/1/sealed/")]
        assert lengths == [192 + 44] * 3
        assert not any(one.hex.encode() in key + value or one.bytes in value for key, value in entries)
        assert logs[2].heard == logs[3].heard == []


@pytest.mark.unexpected_errors
@pytest.mark.interop
async def test_an_error_about_one_record_affects_no_other(server: EtcdServer) -> None:
    log, bad, good = SightingLog(), uuid4(), uuid4()

    def sink(sighting: Sighting) -> None:
        if sighting.uuid == bad:
            raise ZeroDivisionError
        log(sighting)

    watching = EtcdSource(
        Announcement(uuid4(), 4000), sink, EtcdStore((server.url,)), host="10.1.2.3", farewell=FAREWELL
    )
    async with watching, node(server.url, SightingLog(), bad):
        await until(lambda: watching._contained.errors == 1)
        async with node(server.url, SightingLog(), good, 4002):
            await log.meets(good)
        assert watching.sessions == 1


@pytest.mark.interop
async def test_a_record_moved_to_another_key_is_rejected(server: EtcdServer) -> None:
    codec = sealed("lab", b"a")
    announcement = Announcement(uuid4(), 4001, KEY)
    value = codec.encode(announcement, "10.1.2.3")
    assert not isinstance(codec.decode(codec.key_of(announcement), value), type(None))
    assert sealed("lab", b"b").decode(codec.prefix + b"62", value).name == "FOREIGN"  # type: ignore[union-attr]


@pytest.mark.interop
async def test_survives_an_outage_of_the_store(server: EtcdServer, caplog: pytest.LogCaptureFixture) -> None:
    first, second = SightingLog(), SightingLog()
    one, two, late = uuid4(), uuid4(), uuid4()
    async with node(server.url, first, one) as here, node(server.url, second, two, 4002) as there:
        await first.meets(two)
        await server.kill()
        await until(lambda: not here.following.is_set())
        await until(lambda: not there.following.is_set())
        assert not any(sighting.is_departure for sighting in first.heard)
        await server.start()
        await until(lambda: here.following.is_set() and here.sessions == 2)
        async with node(server.url, SightingLog(), late, 4003):
            await first.meets(late)
            await second.meets(late)
    warnings = [
        record for record in caplog.records if record.levelno == logging.WARNING and "etcd" in record.name
    ]
    assert len(warnings) <= 2


@pytest.mark.interop
async def test_a_store_that_lost_everything_is_filled_again(server: EtcdServer, tmp_path: Path) -> None:
    one, log = uuid4(), SightingLog()
    async with node(server.url, SightingLog(), one) as here:
        await here.wait_started()
        await server.kill()
        (tmp_path / "etcd").rename(tmp_path / "lost")
        await server.start()
        await until(lambda: here.sessions == 2)
        async with node(server.url, log, uuid4()):
            await log.meets(one)


@pytest.mark.interop
async def test_the_record_of_a_dead_node_expires_and_is_not_a_goodbye(server: EtcdServer) -> None:
    log, dead = SightingLog(), uuid4()
    async with node(server.url, log, uuid4()) as here:
        lease = (await server.control("lease", "grant", str(TTL))).split()[1]
        record = json.dumps({"uuid": dead.hex, "endpoint": "tcp://10.9.9.9:1"})
        await server.control("put", f"--lease={lease}", f"/covey/1/open/covey/{dead.hex}", record)
        await log.meets(dead)
        await until(lambda: here.core.counts["lost"] == 1)
        departures = [sighting for sighting in log.heard if sighting.is_departure]
        assert [(sighting.uuid, sighting.out_of_reach) for sighting in departures] == [(dead, True)]


@pytest.mark.interop
async def test_recovers_from_compacted_history(server: EtcdServer) -> None:
    log, two = SightingLog(), uuid4()
    source = node(server.url, log, uuid4())
    async with (
        Gateway(EtcdStore((server.url,)), server.url) as gateway,
        node(server.url, SightingLog(), two) as other,
    ):
        await other.wait_started()
        for number in range(3):
            await server.control("put", f"/elsewhere/{number}", "x")
        await server.compact()
        async with asyncio.timeout(60):
            await source._watch(gateway, 1)  # returns, so the records must be listed again
        await source._read_all(gateway)
    await log.meets(two)


@pytest.mark.interop
async def test_many_records_come_in_pages(server: EtcdServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("covey.discovery.etcd.source.PAGE_SIZE", 3)
    nodes = [uuid4() for _ in range(8)]
    for uuid in nodes:
        record = json.dumps({"uuid": uuid.hex, "endpoint": "tcp://10.9.9.9:1"})
        await server.control("put", f"/covey/1/open/covey/{uuid.hex}", record)
    log = SightingLog()
    async with node(server.url, log, uuid4()) as here:
        await here.wait_started()
        assert {sighting.uuid for sighting in log.heard} == set(nodes)


async def put(gateway: Gateway, entries: dict[bytes, bytes]) -> None:
    puts = [{"request_put": put_request(key, value, 0)} for key, value in entries.items()]
    await gateway.call("/v3/kv/txn", {"success": puts})


def records(nodes: list[UUID], port: int = 1) -> dict[bytes, bytes]:
    codec = OpenRecords("covey")
    announcements = [Announcement(uuid, port) for uuid in nodes]
    return {
        codec.key_of(announcement): codec.encode(announcement, f"10.9.{number}.1")
        for number, announcement in enumerate(announcements)
    }


@pytest.mark.interop
async def test_thousands_of_nodes_are_found_and_followed(server: EtcdServer) -> None:
    log, nodes = SightingLog(), [uuid4() for _ in range(3000)]
    async with Gateway(EtcdStore((server.url,)), server.url) as gateway:
        for start in range(0, 3000, 120):
            await put(gateway, records(nodes[start : start + 120]))
        async with node(server.url, log, uuid4()) as here:
            await here.wait_started()
            assert {sighting.uuid for sighting in log.heard} == set(nodes)
            assert len(log.heard) == len(here.core.known) == 3000
            log.heard.clear()
            await put(gateway, records(nodes[:120], port=2))
            changed = f"tcp://10.9.{119}.1:2"
            await log.until(lambda sighting: sighting.endpoint == changed)
            assert len(log.heard) == 120
            await server.control("del", "--prefix", "/covey/1/open/covey/0")
            await until(lambda: here.core.counts["lost"] == sum(node.hex[0] == "0" for node in nodes))


@pytest.mark.interop
async def test_an_oversized_answer_is_requested_in_parts(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.discovery.etcd.gateway.MAX_RESPONSE_SIZE", 1 << 20)
    log, there = SightingLog(), uuid4()
    async with Gateway(EtcdStore((server.url,)), server.url) as gateway:
        for number in range(6):
            await put(gateway, {b"/covey/1/open/covey/%d" % number: bytes(200_000)})
        await put(gateway, records([there]))
    async with node(server.url, log, uuid4()) as here:
        await here.wait_started()
        await log.meets(there)
        assert (len(here.core.known), here.core.counts["foreign"]) == (1, 6)
        assert here.sessions == 1


@pytest.mark.interop
async def test_recovers_from_compaction_between_two_pages(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.discovery.etcd.source.PAGE_SIZE", 2)
    log, nodes = SightingLog(), [uuid4() for _ in range(5)]
    pages, call = 0, Gateway.call

    async def forgetful(self: Gateway, path: str, request: dict[str, object]) -> dict[str, Any]:
        nonlocal pages
        answer = await call(self, path, request)
        if path == RANGE:
            pages += 1
            if pages == 1:
                await put(self, records(nodes[:1], port=2))
                await server.compact()
        return answer

    async with Gateway(EtcdStore((server.url,)), server.url) as gateway:
        await put(gateway, records(nodes))
    monkeypatch.setattr(Gateway, "call", forgetful)
    async with node(server.url, log, uuid4()) as here:
        await here.wait_started()
        assert {sighting.uuid for sighting in log.heard} == set(nodes)
        assert pages > 3
        assert here.sessions == 1


@pytest.mark.interop
async def test_a_goodbye_is_sent_even_if_the_token_expired(server: EtcdServer) -> None:
    await server.require_users()
    store = EtcdStore((server.url,), user="node", password="nodepw", ttl=3600)
    log, there = SightingLog(), uuid4()
    async with node(server.url, log, uuid4(), store=store):
        async with node(server.url, SightingLog(), there, 4002, store=store) as leaving:
            await log.meets(there)
            await leaving.wait_started()
            assert leaving._gateway is not None
            assert leaving._gateway._session is not None
            leaving._gateway._session.headers["Authorization"] = "ran.out"
        await log.loses(there)
        assert len(await server.keys(user="root:rootpw")) == 1


@pytest.mark.interop
async def test_leaving_while_the_store_is_down_needs_no_goodbye(server: EtcdServer) -> None:
    source = node(server.url, SightingLog(), uuid4())
    async with source as here:
        await here.wait_started()
        await server.kill()
        await until(lambda: not here.following.is_set() and source._gateway is None)


@pytest.mark.interop
async def test_users_authenticate_by_password(server: EtcdServer, caplog: pytest.LogCaptureFixture) -> None:
    await server.require_users()
    log, one, two = SightingLog(), uuid4(), uuid4()
    member = EtcdStore((server.url,), user="node", password="nodepw", ttl=TTL)
    wrong = EtcdStore((server.url,), user="node", password="guess", ttl=TTL)
    async with (
        node(server.url, log, one, store=member) as here,
        node(server.url, SightingLog(), two, 4002, store=member),
        node(server.url, SightingLog(), uuid4(), 4003, store=wrong) as refused,
    ):
        await log.meets(two)
        await here.wait_started()
        assert len(await server.keys(user="root:rootpw")) == 2
        assert not refused.registered.is_set()
        await server.kill()  # and with it the tokens
        await server.start()
        await until(lambda: here.following.is_set() and here.sessions == 2)
    assert any("authentication failed" in record.getMessage() for record in caplog.records)
    assert "guess" not in caplog.text
    assert "nodepw" not in caplog.text
    with pytest.raises(AuthenticationFailed):
        async with Gateway(wrong, server.url):
            pass


@pytest.mark.interop
async def test_tls_authenticates_the_store(tmp_path: Path) -> None:
    files = make_certificates(tmp_path, "127.0.0.1")
    async with EtcdServer(tmp_path, tls=files) as server:
        log, one, two = SightingLog(), uuid4(), uuid4()
        trusting = EtcdStore((server.url,), ca_file=str(files.ca), ttl=TTL)
        async with (
            node(server.url, log, one, store=trusting),
            node(server.url, SightingLog(), two, 4002, store=trusting) as there,
            node(server.url, SightingLog(), uuid4(), 4003) as wary,
        ):
            await log.meets(two)
            await there.wait_started()
            assert not wary.registered.is_set()
        refusal = r"the system's certificates \(unable to get local issuer certificate\).*COVEY_ETCD_CA"
        async with Gateway(EtcdStore((server.url,)), server.url) as gateway:
            with pytest.raises(ResourceError, match=refusal):
                await gateway.call(VERSION, {})


@pytest.mark.interop
async def test_an_authority_that_etcd_accepts_is_accepted(tmp_path: Path) -> None:
    files = make_certificates(tmp_path, "127.0.0.1", is_plain=True)
    async with EtcdServer(tmp_path, tls=files) as server:
        gateway = Gateway(EtcdStore((server.url,), ca_file=str(files.ca)), server.url)
        async with gateway:
            assert "header" in await gateway.call(RANGE, {"key": "YQ=="})


@pytest.mark.interop
async def test_a_node_that_may_not_register_finds_others_and_backs_off(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await server.require_users_that_only_read()
    calls, call = Counter[str](), Gateway.call

    async def count(self: Gateway, path: str, request: dict[str, object]) -> dict[str, Any]:
        calls[path] += 1
        return await call(self, path, request)

    monkeypatch.setattr(Gateway, "call", count)
    log, other = SightingLog(), uuid4()
    reader = EtcdStore((server.url,), user="node", password="nodepw", ttl=3)
    writer = EtcdStore((server.url,), user="root", password="rootpw")
    async with node(server.url, log, uuid4(), store=reader) as here:
        await until(lambda: here.following.is_set())
        await until(lambda: calls[PUT] >= 2)
        assert calls[AUTHENTICATE] == 1
        async with node(server.url, SightingLog(), other, 4002, store=writer):
            await log.meets(other)
        assert not here.registered.is_set()
        assert here.sessions == 1
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert len(warnings) == 1
    assert "permission denied, so others do not find this node there" in warnings[0]
    (finding,) = await check_etcd(reader)
    assert (finding.verdict, "permission denied" in finding.text) == (Verdict.FAULT, True)
    (finding,) = await check_etcd(writer)
    assert finding.verdict is Verdict.OK


@pytest.mark.parametrize("host", ["a b", "224.0.0.1", "h" * 254, "0.0.0.0"])
async def test_an_unusable_address_is_refused(host: str) -> None:
    for codec in (OpenRecords("lab"), sealed("lab", b"a")):
        with pytest.raises(OptionError, match="host"):
            async with EtcdSource(
                Announcement(uuid4(), 1, KEY), SightingLog(), EtcdStore("a"), codec=codec, host=host
            ):  # type: ignore[arg-type]
                pass


async def test_a_name_that_a_sealed_record_cannot_hold_is_refused() -> None:
    source = EtcdSource(
        *(Announcement(uuid4(), 1, KEY), SightingLog(), EtcdStore(("a",))),
        codec=sealed("lab", b"a"),
        host="node." * 27 + "lab",
    )
    with pytest.raises(OptionError, match="at most 133 bytes"):
        async with source:
            pass


@pytest.mark.interop
async def test_fails_over_to_the_next_cluster_member(server: EtcdServer) -> None:
    store = EtcdStore(("http://127.0.0.1:1", server.url), ttl=TTL)
    async with node(server.url, SightingLog(), uuid4(), store=store) as here:
        async with asyncio.timeout(60):
            await here.wait_started()


@pytest.mark.interop
async def test_each_refusing_cluster_member_is_logged_once(
    server: EtcdServer, caplog: pytest.LogCaptureFixture
) -> None:
    await server.require_users()
    wrong = EtcdStore(("http://127.0.0.1:1", server.url), user="node", password="guess", ttl=TTL)
    async with node(server.url, SightingLog(), uuid4(), store=wrong) as refused:
        await until(lambda: refused._failures >= 4)
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert len(warnings) == 2
    assert "127.0.0.1:1: Cannot connect" in warnings[0]
    assert f"etcd at {server.url}: etcdserver: authentication failed" in warnings[1]


async def test_a_server_that_is_not_etcd_gives_a_clear_error() -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, Gateway(EtcdStore((url,)), url) as gateway:
        with pytest.raises(Exception, match="not JSON"):
            await gateway.call("/v3/kv/range", {})
    async with Gateway(EtcdStore((url,)), url) as gateway:
        with pytest.raises(ResourceError):
            await gateway.call("/v3/kv/range", {})


@pytest.mark.parametrize("missing", ["ca_file", "cert_file", "key_file"])
async def test_a_missing_certificate_is_named(tmp_path: Path, missing: str) -> None:
    tls = make_certificates(tmp_path, "127.0.0.1")
    files: dict[str, Any] = {
        "ca_file": str(tls.ca),
        "cert_file": str(tls.certificate),
        "key_file": str(tls.key),
    }
    files[missing] = str(tmp_path / "none.pem")
    store = EtcdStore(("https://127.0.0.1:1",), **files)
    with pytest.raises(OptionError, match=r"none\.pem"):
        async with Gateway(store, store.endpoints[0]):
            pass


@pytest.mark.interop
async def test_a_client_certificate_with_a_common_name_is_explained(tmp_path: Path) -> None:
    tls = make_certificates(tmp_path, "127.0.0.1")
    async with EtcdServer(tmp_path, tls=tls) as server:
        await server.require_users()
        await server.kill()
        server.options += ["--client-cert-auth", "--trusted-ca-file", str(tls.ca)]
        await server.start()
        store = EtcdStore((server.url,), "node", "nodepw", str(tls.ca), str(tls.certificate), str(tls.key))
        with pytest.raises(ProtocolError, match="issue one without a CN"):
            async with Gateway(store, server.url):
                pass


@pytest.mark.interop
async def test_a_deleted_record_is_written_again(server: EtcdServer) -> None:
    async with node(server.url, SightingLog(), uuid4()) as here:
        await here.wait_started()
        await server.control("del", "--prefix", "/covey/")
        log = SightingLog()
        async with node(server.url, log, uuid4(), 4002):
            await log.meets(here._announcement.uuid)


@pytest.mark.interop
async def test_a_refused_renewal_does_not_prevent_the_goodbye(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def during_an_election(*_: object) -> None:
        raise PeerRefused("etcdserver: no leader")

    async with node(server.url, SightingLog(), uuid4()) as here:
        await here.wait_started()
        with monkeypatch.context() as patch:
            patch.setattr(here._gateway, "call", during_an_election)
            here._interfaces_changed.set()
            await until(lambda: not here.registered.is_set())
        here._interfaces_changed.set()
        await until(here.registered.is_set)
    assert await server.keys() == []


@pytest.mark.interop
async def test_a_jwt_is_renewed_after_another_user_was_added(tmp_path: Path) -> None:
    keys = make_certificates(tmp_path, "127.0.0.1")
    tokens = f"jwt,pub-key={keys.certificate},priv-key={keys.key},sign-method=ES256"
    async with EtcdServer(tmp_path, options=["--auth-token", tokens]) as server:
        await server.require_users()
        async with Gateway(EtcdStore((server.url,), user="node", password="nodepw"), server.url) as gateway:
            await server.control("user", "add", "other:otherpw", user="root:rootpw")
            await gateway.call(PUT, put_request(b"/covey/1/record", b"", 0))
        assert await server.keys(user="root:rootpw") == ["/covey/1/record"]


@pytest.mark.interop
async def test_a_silent_cluster_member_is_not_waited_for(server, monkeypatch):
    monkeypatch.setattr(timeouts, "ETCD_REQUEST", timeouts.Timeout(3600.0, 0))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        store = EtcdStore((f"http://127.0.0.1:{silent.getsockname()[1]}", server.url), ttl=TTL)
        async with asyncio.timeout(60), node(server.url, SightingLog(), uuid4(), store=store) as here:
            await here.wait_started()
    assert await server.keys() == []


@pytest.mark.interop
async def test_each_mistake_with_tls_names_its_remedy(tmp_path):
    tls = make_certificates(tmp_path, "127.0.0.1")
    encrypted = tmp_path / "encrypted.pem"
    key = serialization.load_pem_private_key(tls.key.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"word")
    encrypted.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    options = ["--client-cert-auth", "--trusted-ca-file", str(tls.ca)]
    async with EtcdServer(tmp_path, tls=tls, options=options) as server:
        trusting = partial(EtcdStore, (server.url,), ca_file=str(tls.ca))
        mistakes = {
            "https://": EtcdStore((server.url.replace("https", "http"),)),
            "COVEY_ETCD_CERT": trusting(),
            "has a passphrase; decrypt it": trusting(cert_file=str(tls.certificate), key_file=str(encrypted)),
        }
        for remedy, store in mistakes.items():
            with pytest.raises(CoveyError, match=remedy):
                async with Gateway(store, store.endpoints[0]) as gateway:
                    await gateway.call(VERSION, {})
            (finding,) = await check_etcd(store)
            assert remedy in f"{finding.text} {finding.remedy}"
