"""No error and no `repr` shows a password, wherever a user has put it."""

import functools
import traceback

import pytest

import covey
import covey.blocking
from covey.discovery.etcd.gateway import EtcdStore
from covey.mqtt.bridge.address import BrokerAddress
from covey.mqtt.protocol.requests import ConnectRequest
from covey.security.null import Null
from covey.tools.main import run

WORD = "hunter" + "2"  # A traceback quotes source lines, so none may contain the password.
TABLE = {"ann": WORD}
KEYS = covey.CurveKeys.generate()
PASSWORDS = [WORD, f"{WORD},{WORD}", f"{WORD}/{WORD}", f"{WORD}@{WORD}", f"{WORD} {WORD}", WORD * 300]


def assert_hidden(error):
    assert WORD not in "".join(traceback.format_exception(error)) + repr(error) + repr(vars(error))


@pytest.mark.parametrize("api", [covey, covey.blocking], ids=["asyncio", "blocking"])
@pytest.mark.parametrize(
    "mistake",
    [
        lambda api: api.Pull(security=WORD),
        lambda api: api.Pull(security=("ann", WORD)),
        lambda api: api.Pull(security=TABLE),
        lambda api: api.Pull(security=covey.PlainServer(TABLE)),
        lambda api: api.Push(socks_password=WORD.encode()),
        lambda api: api.Push(socks_password=WORD * 100),
        lambda api: api.Push(plain_password=WORD),
        lambda api: api.Node(trust=WORD),
        lambda api: api.Node(trust=WORD.encode()),
        lambda api: api.Node(trust=TABLE),
        lambda api: api.Node(secret=WORD),
        lambda api: api.Node(etcd=f"http://127.0.0.1?password={WORD}"),
        lambda api: api.Node.from_environment(trust=WORD),
        lambda _: covey.PlainClient("ann", WORD * 100),
        lambda _: covey.Secret(WORD.encode()),
        lambda _: covey.Secret.load(f"covey-secret-1 {WORD}"),
        lambda _: covey.CurveClient(WORD, KEYS.public),
    ],
)
def test_the_error_for_a_misplaced_password_hides_it(api, mistake):
    with pytest.raises(covey.CoveyError) as raised:
        mistake(api)
    assert_hidden(raised.value)


@pytest.mark.parametrize("password", PASSWORDS, ids=range(len(PASSWORDS)))
@pytest.mark.parametrize(
    "use",
    [
        lambda address: covey.Node(etcd=address),
        lambda address: covey.Node(etcd=f"https://{address}"),
        lambda address: covey.Node(seeds=[address]),
        lambda address: covey.Node(gossip_connect=[f"tcp://{address}"]),
        lambda address: covey.Push().connect(f"tcp://{address}"),
        lambda address: covey.Push().connect(f"amqp://{address}"),
        lambda address: covey.Pull().bind(f"tcp://{address}"),
        lambda address: covey.Push(socks_proxy=address).connect("tcp://127.0.0.1:1"),
        lambda address: BrokerAddress.read(f"ws://{address}", None),
    ],
)
async def test_the_error_for_an_address_hides_its_password(use, password):
    with pytest.raises(covey.CoveyError) as raised:
        await use(f"ann:{password}@127.0.0.1:1")
    assert_hidden(raised.value)


@pytest.mark.parametrize("command", ["peers", "status"])
@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("COVEY_TRUST", WORD),
        ("COVEY_ETCD", f"http://ann:{WORD} {WORD}@127.0.0.1"),
        ("COVEY_ETCD", f"http://:{WORD}@127.0.0.1"),
    ],
)
def test_commands_hide_a_password_in_a_variable(monkeypatch, capsys, command, variable, value):
    monkeypatch.setenv(variable, value)
    run([command])
    output = "".join(capsys.readouterr())
    assert variable in output
    assert WORD not in output


@pytest.mark.parametrize(
    "create",
    [
        covey.PlainServer,
        Null,
        lambda check: covey.CurveServer(KEYS, authenticator=check),
        lambda check: covey.NoiseServer(KEYS, authenticator=check),
    ],
)
@pytest.mark.parametrize("authenticator", [TABLE, covey.Passwords(TABLE), functools.partial(print, TABLE)])
def test_the_repr_of_a_server_hides_the_passwords_of_its_authenticator(create, authenticator):
    assert WORD not in repr(create(authenticator))


@pytest.mark.parametrize(
    "create",
    [
        lambda: covey.PlainClient("ann", WORD),
        lambda: EtcdStore("127.0.0.1", "ann", WORD),
        lambda: covey.Push(socks_username="ann", socks_password=WORD).stream_options(),
        lambda: BrokerAddress.read(f"mqtt://ann:{WORD}@127.0.0.1", None),
        lambda: ConnectRequest(**dict.fromkeys(ConnectRequest.__struct_fields__) | {"password": WORD}),
    ],
)
def test_the_repr_of_settings_hides_their_password(create):
    assert WORD not in repr(create())
