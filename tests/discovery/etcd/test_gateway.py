import asyncio
from typing import Any

import pytest
from aiohttp import test_utils, web

from covey.discovery.etcd import EtcdStore
from covey.discovery.etcd.gateway import Gateway
from covey.discovery.etcd.wire import AUTHENTICATE, KEEPALIVE, decode_ttl
from covey.errors import UsageError
from covey.util import timeouts


@pytest.mark.parametrize(
    ("written", "url"),
    [
        ("10.0.0.1", "http://10.0.0.1:2379"),
        (" etcd:4001 ", "http://etcd:4001"),
        ("https://etcd/", "https://etcd:2379"),
        ("http://[fd00::1]:5", "http://[fd00::1]:5"),
    ],
)
def test_endpoints_may_be_written_in_any_usual_way(written: str, url: str) -> None:
    assert EtcdStore((written,)).endpoints == (url,)
    assert EtcdStore(written).endpoints == (url,)  # type: ignore[arg-type]


def test_one_string_may_hold_several_endpoints() -> None:
    urls = ("http://a:2379", "http://b:4001", "http://c:2379")
    assert EtcdStore(("a, http://b:4001/,", "c")).endpoints == EtcdStore("a,b:4001,c").endpoints == urls  # type: ignore[arg-type]


def test_a_password_goes_by_plain_http_only_if_that_is_written() -> None:
    store = EtcdStore(("a", "b:4001", "http://c"), user="node", password="word")
    assert store.endpoints == ("https://a:2379", "https://b:4001", "http://c:2379")


def test_certificates_mean_tls() -> None:
    assert EtcdStore(("etcd",), ca_file="ca.pem").endpoints == ("https://etcd:2379",)


@pytest.mark.parametrize(
    ("endpoints", "options"),
    [
        ((), {}),
        (("ftp://a",), {}),
        (("http://a:port",), {}),
        (("http://user:word@a",), {}),
        (("http://a/path",), {}),
        (("",), {}),
        (("a",), {"user": "node"}),
        (("a",), {"cert_file": "cert.pem"}),
        (("http://a",), {"ca_file": "ca.pem"}),
        (("a",), {"ttl": 1}),
    ],
)
def test_inconsistent_settings_are_refused(endpoints: tuple[str, ...], options: dict[str, Any]) -> None:
    with pytest.raises(UsageError):
        EtcdStore(endpoints, **options)


async def test_the_timeout_follows_the_measured_round_trip(monkeypatch):
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        await asyncio.sleep(0.05)
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}")
        writer.close()

    monkeypatch.setattr(timeouts, "ETCD_REQUEST", timeouts.Timeout(0.01, 1000))
    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, Gateway(EtcdStore((url,)), url, round_trip=0.04) as gateway:
        assert gateway.round_trip == 0
        for _ in range(2):  # The first call relies on the assumption, and the second on the measurement.
            assert await gateway.call("/v3/kv/range", {}) == {}
        assert gateway.round_trip > 0.03


@pytest.mark.parametrize(
    ("status", "error"),
    [
        pytest.param(401, {"code": 16}, id="as etcd 3.5.30 sends it"),
        pytest.param(401, {"grpc_code": 16, "http_code": 401}, id="with the older name of the code"),
        pytest.param(200, {"code": 16}, id="after the status"),
    ],
)
async def test_a_lease_is_renewed_after_the_token_has_expired(status, error):
    tokens = iter(["expired", "valid"])

    async def log_in(_request):
        return web.json_response({"token": next(tokens)})

    async def renew(request):
        if request.headers["Authorization"] == "valid":
            return web.json_response({"result": {"ID": "1", "TTL": "15"}})
        return web.json_response(
            {"error": {**error, "message": "etcdserver: invalid auth token"}}, status=status
        )

    application = web.Application()
    application.add_routes([web.post(AUTHENTICATE, log_in), web.post(KEEPALIVE, renew)])
    async with test_utils.TestServer(application) as server:
        url = f"http://127.0.0.1:{server.port}"
        async with Gateway(EtcdStore((url,), user="node", password="word"), url) as gateway:
            assert decode_ttl(await gateway.call(KEEPALIVE, {"ID": "1"})) == 15
