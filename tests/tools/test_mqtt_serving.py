"""The ports, passwords and options of `covey mqtt` and `covey agent`."""

import asyncio
import sys
import time

import pytest
from click.testing import CliRunner

from covey.mesh.environment import read_options
from covey.mqtt.sessions.access import SecretPasswords, password_of
from covey.security.secret import Secret, Successor
from covey.tools.commands import agent, mqtt
from tests.conftest import LanFactory
from tests.waiting import until

COVEY = [sys.executable, "-m", "covey"]


@pytest.mark.lan
async def test_devices_find_a_broker_and_members_see_its_port(lan: LanFactory) -> None:
    kitchen, cellar = lan(["kitchen", "cellar"]).hosts
    await kitchen.start([*COVEY, "mqtt", "--name", "broker", "--port", "1885", "--trust", "open"])
    browser = await cellar.start([*COVEY, "browse", "_mqtt._tcp", "--follow"])
    found = await browser.read_until("broker")
    assert "\t1885\t" in found
    listed = await cellar.run([*COVEY, "peers", "--wait", "5", "--trust", "open"])
    assert "mqtt:1885" in listed.output


@pytest.mark.lan
async def test_a_broker_keeps_its_host_name_when_it_restarts(lan: LanFactory) -> None:
    kitchen, cellar = lan(["kitchen", "cellar"]).hosts
    browser = await cellar.start([*COVEY, "browse", "_mqtt._tcp", "--follow", "--json"])
    hosts = []
    for _ in range(2):
        broker = await kitchen.start([*COVEY, "mqtt", "--trust", "open"])
        hosts.append((await browser.read_json(event="found"))["host"])
        broker.terminate()
        await browser.read_json(event="lost")
        await broker.wait()
    assert hosts[0] == hosts[1]


@pytest.mark.lan
async def test_a_chosen_name_is_announced_even_if_it_ends_in_the_process_id(lan: LanFactory) -> None:
    kitchen, cellar = lan(["kitchen", "cellar"]).hosts
    browser = await cellar.start([*COVEY, "browse", "_mqtt._tcp", "--follow", "--json"])
    await kitchen.start(["sh", "-c", 'exec "$@" --name broker-$$ --trust open', "sh", *COVEY, "mqtt"])
    assert (await browser.read_json(event="found"))["name"].startswith("broker-")


PROBE = """
import base64, http.client, socket, ssl, sys
host, certificate, password = sys.argv[1:]
context = ssl.create_default_context(cafile=certificate)
login = {"Authorization": "Basic " + base64.b64encode(f"page:{password}".encode()).decode()}
for port in (1883, 8883):
    with socket.socket() as probe:
        print(port, "open" if probe.connect_ex((host, port)) == 0 else "closed")
for name, options in (("HTTP", {}), ("HTTPS", {"context": context})):
    connection = getattr(http.client, f"{name}Connection")(host, 8670, **options)
    try:
        connection.request("PUT", "/topics/t", "1", login)
        print(name, connection.getresponse().status)
    except ConnectionRefusedError:
        print(name, "closed")
"""


@pytest.mark.promise("tls")
@pytest.mark.lan
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], "1883 closed 8883 open HTTP 403 HTTPS 200"),
        (["--plain"], "1883 open 8883 open HTTP 200 HTTPS 200"),
        (["--plain", "--interface", "lo"], "1883 closed 8883 closed HTTP closed HTTPS closed"),
    ],
)
async def test_other_machines_send_passwords_in_clear_text_only_with_plain(lan, tmp_path, options, expected):
    kitchen, cellar = lan(["kitchen", "cellar"]).hosts
    secret = Secret.generate()
    await asyncio.to_thread(secret.save, tmp_path / "secret")
    arguments = ["--secret-file", str(tmp_path / "secret"), "--http", "*:8670", "--api", "--mqtt", *options]
    running = await kitchen.start([*COVEY, "agent", *arguments], env={"XDG_CONFIG_HOME": str(tmp_path)})
    await running.read_until("started")
    certificate, password = (
        tmp_path / "covey/covey/mqtt-certificate.pem",
        password_of(secret, "covey", "page"),
    )
    probed = await cellar.run([sys.executable, "-c", PROBE, kitchen.address, str(certificate), password])
    assert " ".join(probed.output.split()) == expected


@pytest.mark.promise("tls")
@pytest.mark.parametrize(
    ("command", "line", "message"),
    [
        (mqtt, "--in a/#", "--in needs --broker"),
        (mqtt, "--ca-file ca.pem", "--ca-file needs --broker"),
        (mqtt, "--trust open --former-passwords 1d", "needs a mesh with a secret"),
        (mqtt, "--broker 192.0.2.1 --ca-file ca.pem", "begins with mqtts://"),
        (
            mqtt,
            "--broker mqtt://ada:secret@192.0.2.1 --trust open",
            "the password to 192.0.2.1 in clear text",
        ),
        (mqtt, "--broker mqtt://192.0.2.1", "protected mesh to 192.0.2.1 in clear text"),
        (agent, "--plain", "needs --api or --mqtt"),
        (agent, "--certificate own.pem", "needs --http or --mqtt"),
        (agent, "--allow-host kitchen.lan", "needs --http"),
        (agent, "--http 8670 --allow-host http://kitchen.lan", "without scheme"),
    ],
)
def test_an_option_that_would_be_ignored_or_unsafe_is_refused(command, line, message, monkeypatch):
    def fail(work, **_):
        pytest.fail("the command started")

    monkeypatch.setattr(mqtt, "run_daemon", fail)
    monkeypatch.setattr(agent, "run_daemon", fail)
    result = CliRunner().invoke(command.command, line.split())
    assert message in result.output + str(result.exception)


@pytest.mark.parametrize(
    ("command", "line", "message"),
    [
        (mqtt, "--certificate-key key.pem", "without --certificate"),
        (mqtt, "--secret-file secret --announce", "without --plain"),
        (mqtt, "--trust open --plain", "an open mesh has no passwords"),
        (mqtt, "--no-store --commit-interval 5m", "no effect with --no-store"),
        (mqtt, "--broker 127.0.0.1 --store kept.db", "--store is a broker option"),
        (mqtt, "--broker 127.0.0.1 --certificate own.pem", "--certificate has no effect"),
        (mqtt, "--broker 127.0.0.1 --plain --trust open", "no password to send"),
        (mqtt, "--broker mqtts://127.0.0.1 --plain", "no effect with mqtts://"),
        (mqtt, "--broker mqtt://127.0.0.1/path", "after the host and port"),
        (mqtt, "--broker mqtt://:pw@127.0.0.1", "the password is not used"),
        (mqtt, "--broker 127.0.0.1 --in a/# --in $SYS/#", "do not enter the mesh"),
        (mqtt, "--broker 127.0.0.1 --in a/**", "only a literal *"),
        (mqtt, "--broker 127.0.0.1 --out $SYS/", "do not go to the broker"),
        (agent, "--http 8670 --api --allow-origin *", "takes one site"),
    ],
)
def test_an_option_without_effect_is_reported_and_the_command_starts(
    command, line, message, monkeypatch, tmp_path, caplog
):
    started = []

    def start(work, **_):
        started.append(work)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(mqtt, "run_daemon", start)
    monkeypatch.setattr(agent, "run_daemon", start)
    Secret.generate().save("secret")
    result = CliRunner().invoke(command.command, line.split())
    assert started, (result.output, result.exception)
    assert message in result.output + caplog.text


def test_the_options_of_the_mesh_may_precede_password(tmp_path):
    (secret := Secret.generate()).save(tmp_path / "secret")
    line = ["--mesh", "lab", "password", "thermo", "--secret-file", str(tmp_path / "secret")]
    assert CliRunner().invoke(mqtt.command, line).output.strip() == password_of(secret, "lab", "thermo")


def test_meshes_that_cannot_meet_are_different_sites(tmp_path, monkeypatch):
    sites = [
        mqtt._site_of(read_options(settings))
        for settings in ({}, {"seeds": ["127.0.0.1:1"]}, {"discover": ["mdns"]})
    ]
    for folder in (tmp_path, tmp_path.parent):
        monkeypatch.chdir(folder)
        sites.append(mqtt._site_of(read_options({"secret_file": "secret"})))
    assert len(set(sites)) == len(sites)


@pytest.mark.lan
async def test_a_broker_with_plain_starts_although_the_tls_port_is_in_use(lan, tmp_path):
    (kitchen,) = lan(["kitchen"]).hosts
    await asyncio.to_thread(Secret.generate().save, tmp_path / "secret")
    line = [*COVEY, "mqtt", "--secret-file", str(tmp_path / "secret"), "--plain", "--port"]
    variables = {"XDG_CONFIG_HOME": str(tmp_path)}
    first = await kitchen.start([*line, "1883"], env=variables)
    await until(lambda: "port 8883 by TLS" in first.errors())
    second = await kitchen.start([*line, "1884"], env=variables)
    await until(lambda: "can connect to port 1884" in second.errors())
    await until(lambda: "clients cannot use TLS" in second.errors())


def rotated(days_ago):
    """Return a secret that was replaced some days ago, and the passwords of both secrets."""
    old, then = Secret(bytes(32)), int(time.time() - days_ago * 86400)
    old.succeed(Successor(bytes([1]) * 32, then - 60, then), then)
    return old, *(password_of(secret, "covey", "thermo") for secret in (old, Secret(bytes([1]) * 32)))


def test_the_printed_password_is_that_of_the_secret_in_force(tmp_path):
    secret, _, new = rotated(100)
    secret.save(tmp_path / "secret")
    result = CliRunner().invoke(
        mqtt.command, ["password", "thermo", "--secret-file", str(tmp_path / "secret")]
    )
    assert result.output.strip() == new


@pytest.mark.promise("tokens")
def test_a_former_password_works_with_a_warning_until_its_grace_period_ends(monkeypatch):
    secret, old, new = rotated(29)
    secret.advance_rotation(now := time.time())
    warned = []
    access = SecretPasswords(secret, "covey", warned.append)
    guests = [access.admit("thermo", password.encode()) for password in (old, new)]
    assert ([access.still_admits(guest) for guest in guests], warned) == ([True, True], ["thermo"])
    monkeypatch.setattr(time, "time", lambda: now + 2 * 86400)
    assert [access.still_admits(guest) for guest in guests] == [False, True]
    assert "wrong" in access.admit("thermo", old.encode())
