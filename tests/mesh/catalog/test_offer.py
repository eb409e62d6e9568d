"""Offers with their health checks, against servers in this process."""

import asyncio
import os
import signal
import socket
import ssl
import sys
from contextlib import asynccontextmanager, suppress

import pytest

from covey.errors import OptionError, StateError
from covey.mesh.catalog.checks import Checker, CheckFailed
from tests.discovery.etcd_server import make_certificates
from tests.ports import free_port
from tests.waiting import until

FAST = {"check_interval": 0.1, "check_timeout": 60}


@pytest.fixture
def secret():
    return None


@pytest.fixture
async def node(enter):
    return await enter("server")


@asynccontextmanager
async def http_server(port, responses, tls=None):
    """Answer with the first response of a list that the test may change; None never answers."""
    requests, writers = [], []

    async def answer(reader, writer):
        writers.append(writer)
        requests.append(await reader.read(1000))
        if responses[0] is not None:
            writer.write(responses[0])
            writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", port, ssl=tls)
    try:
        yield requests
    finally:
        server.close()
        for writer in writers:
            writer.close()


@pytest.mark.integration
@pytest.mark.parametrize("check", ["listens", "tcp", "/health"])
async def test_a_port_is_up_while_its_server_runs(node, check):
    async with node.offer("web", port := free_port(), check=check, **FAST) as offer:
        assert (node.own_services, offer.is_healthy) == ({f"port://web {port} down"}, False)
        assert "nothing is listening" in offer.problem
        async with http_server(port, [b"HTTP/1.1 204 No Content\r\n\r\n"]) as requests:
            await until(lambda: offer.is_healthy)
            assert (node.own_services, offer.problem) == ({f"port://web {port} up"}, "")
            if check == "listens" and sys.platform == "linux":
                assert requests == []
        await until(lambda: not offer.is_healthy)
    assert node.own_services == set()


@pytest.mark.integration
@pytest.mark.parametrize(
    ("response", "problem"),
    [
        (b"HTTP/1.1 503 Busy\r\n\r\n", "got status 503"),
        (b"HTTP/1.1 302 Found\r\n\r\n", "got status 302"),
        (b"SSH-2.0-O200\r\n", "no HTTP response"),
        (b"x" * 100_000, "no HTTP response"),
        (None, "no result within 0.2 s"),
    ],
    ids=["503", "302", "ssh", "endless", "frozen"],
)
async def test_only_a_successful_response_is_healthy(node, response, problem):
    async with (
        http_server(port := free_port(), [response]),
        node.offer("web", port, check="/health", check_timeout=60 if response else 0.2) as offer,
    ):
        assert not offer.is_healthy
        assert problem in offer.problem


@pytest.fixture
def tls(tmp_path):
    made = make_certificates(tmp_path, "192.0.2.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate, made.key)
    return context


@pytest.mark.integration
async def test_a_path_is_also_checked_over_https(node, tls):
    responses = [b"HTTP/1.1 200 OK\r\n\r\n"]
    async with (
        http_server(port := free_port(), responses, tls),
        node.offer("web", port, check="/health", **FAST) as offer,
    ):
        assert offer.is_healthy
        responses[0] = b"HTTP/1.1 503 Busy\r\n\r\n"
        await until(lambda: offer.problem == "GET /health got status 503")


@pytest.mark.integration
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no interpreter lines")
async def test_a_script_with_windows_line_endings_is_not_called_missing(node, tmp_path):
    (script := tmp_path / "check").write_bytes(b"#!/bin/sh\r\nexit 0\r\n")
    script.chmod(0o755)
    async with node.offer("web", 80, check=[str(script)], **FAST) as offer:
        assert offer.problem.endswith("was not found; save it with Unix line endings")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the listening ports")
@pytest.mark.parametrize("check", ["listens", pytest.param(["true"], marks=pytest.mark.integration)])
async def test_a_server_at_another_address_is_down_with_an_explanation(node, check):
    with socket.create_server(("127.0.0.2", 0)) as server:
        async with node.offer("web", server.getsockname()[1], check=check, **FAST) as offer:
            assert offer.problem == "it listens only on 127.0.0.2, but clients connect to 127.0.0.1"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("options", "script", "expected"),
    [
        ({}, "+-+--+-++!", "uuuuddddud"),
        ({}, "-+t++", "duddu"),
        ({"check_failures": 3}, "+tt+t-t++", "uuuuuuddu"),
        ({"check_failures": 1, "check_successes": 1}, "+-+", "udu"),
        ({"check": "tcp", "check_failures": 3, "check_successes": 3}, "+!++-+++", "uddddddu"),
        ({"check": "listens", "check_failures": 3}, "+!!+!!!", "uuuuuud"),
        ({"check_successes": 3}, "-+++", "dddu"),
    ],
    ids=str,
)
async def test_the_state_changes_after_enough_results_in_a_row(node, monkeypatch, options, script, expected):
    """In a script, `+` passes, `-` fails, `t` times out, and `!` finds the port closed."""
    results, states = iter(script), []

    async def run(_checker, _check, hosts, *_, **__):
        if states or offers:
            states.append(offers[0].is_healthy)
        if (result := next(results, "!")) != "+":
            failure = CheckFailed("ill", is_conclusive=result == "!", is_timeout=result == "t")
            return dict.fromkeys(hosts, failure), ""
        return {}, ""

    monkeypatch.setattr(Checker, "run", run)
    offers = []
    async with node.offer("web", 80, **FAST, **options) as offer:
        offers.append(offer)
        await until(lambda: len(states) >= len(script))
    assert "".join("u" if is_up else "d" for is_up in states[: len(script)]) == expected


@pytest.mark.integration
async def test_a_program_sets_only_the_tags_that_it_may(node, tmp_path):
    def say(text):
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").replace(tmp_path / "role")

    say("role=replica\r\nadmin=true\n")
    check = {"check": ["cat", str(tmp_path / "role")], "check_tags": ["role"], **FAST}
    async with node.offer("db", 5432, tags="v=16", **check) as offer:
        assert offer.tags == ("role=replica", "v=16")
        say("role=primary")
        await node.find("db", tags="role=primary", count=1, timeout=60)
        await offer.set_tags(["v=17"])
        assert node.own_services == {"port://db 5432 up role=primary v=17"}
        say("role=" + "x" * 240)
        await until(lambda: "invalid tags" in offer.problem)
        (tmp_path / "role").unlink()
        await until(lambda: offer.problem.startswith("cat exited with status 1: cat: "))


@pytest.mark.integration
async def test_a_check_that_hangs_is_killed(node, tmp_path):
    check = ["sh", "-c", f"echo $$ >{tmp_path}/pid; exec sleep 600"]
    entering = asyncio.create_task(node.offer("db", 5432, check=check, check_timeout=600).__aenter__())
    pid = int(await until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text()))
    entering.cancel()
    await asyncio.wait([entering])
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
    assert node.own_services == set()


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": "My Web"},
        {"name": "addr"},
        {"port": 0},
        {"port": "80"},
        {"tags": ["a\nb"]},
        {"tags": ["x" * 250]},
        {"tags": {"role": None}},
        {"address": "nas.local"},
        {"check": "./script"},
        {"check": "/a b"},
        {"check": []},
        {"check_tags": ["role"]},
        {"check_interval": 0},
        {"check_failures": 0},
        {"check_successes": 1.5},
        {"advertise": "http"},
        {"advertise": True},
        {"check_timeout": float("nan")},
    ],
    ids=str,
)
async def test_invalid_arguments_are_named(node, wrong):
    with pytest.raises(OptionError) as caught:
        node.offer(**{"name": "web", "port": 80} | wrong)
    assert caught.value.name in wrong


async def test_a_name_may_have_several_ports_but_each_only_once(node):
    async with node.offer("web", 80, check="none"), node.offer("web", 81, check="none"):
        with pytest.raises(StateError, match="already offers port 80"):
            await node.offer("web", 80).__aenter__()
        assert [instance.port for instance in node.instances()] == [80, 81]


async def check_once(check, port=1):
    failures, output = await Checker().run(check, ["127.0.0.1"], port, 30, is_local=False)
    return str(failures.get("127.0.0.1", "")), output


@pytest.mark.parametrize(("status", "problem"), [(200, ""), (503, "GET /health got status 503")])
async def test_interim_responses_are_skipped(status, problem):
    hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n"
    async with http_server(port := free_port(), [2 * hints + b"HTTP/1.1 %d X\r\n\r\n" % status]):
        assert await check_once("/health", port) == (problem, "")


@pytest.mark.integration
async def test_a_server_that_requires_a_name_gets_that_of_this_machine(tls):
    refusal = ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
    tls.sni_callback = lambda _, name, __: None if name == socket.gethostname() else refusal
    async with http_server(port := free_port(), [b"HTTP/1.1 200 OK\r\n\r\n"], tls):
        assert await check_once("/health", port) == ("", "")


@pytest.mark.integration
async def test_a_server_that_requires_another_name_is_down_with_advice(tls):
    tls.sni_callback = lambda *_: ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    def refuse(server):  # Unlike other servers, those of asyncio send no alert.
        for _ in range(3):
            with suppress(OSError):
                tls.wrap_socket(server.accept()[0], server_side=True)

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        (problem, _), _ = await asyncio.gather(
            check_once("/health", server.getsockname()[1]), asyncio.to_thread(refuse, server)
        )
    assert "UNRECOGNIZED_NAME); if the server needs a certain name" in problem


@pytest.mark.integration
@pytest.mark.skipif(sys.platform == "win32", reason="it needs a shell")
@pytest.mark.parametrize("redirection", ["", ">/dev/null", "2>/dev/null"])
async def test_a_program_may_leave_a_background_process(redirection):
    problem, pid = await check_once(("sh", "-c", f"sleep 600 {redirection} & echo $!"))
    assert problem == ""
    os.kill(int(pid), signal.SIGKILL)


@pytest.mark.integration
async def test_a_port_of_another_device_is_not_advertised_as_this_machine(node, caplog):
    async with node.offer("nas", 80, address="192.0.2.7", check="none", advertise="_http._tcp"):
        assert "cannot advertise nas: it is up at 192.0.2.7, but at no LAN address" in caplog.text
