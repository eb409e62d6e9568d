"""No option of pyzmq is accepted and then ignored, unless it only tunes libzmq."""

import pytest

pytestmark = pytest.mark.needs("zmq")

_TUNING = {
    *("AFFINITY", "BUSY_POLL", "IN_BATCH_SIZE", "OUT_BATCH_SIZE", "LOOPBACK_FASTPATH", "IO_THREADS"),
    "MAX_MSGSZ",  # libzmq only stores it, too.
    "ONLY_FIRST_SUBSCRIBE",  # covey never takes a later frame for a subscription.
}


def test_every_option_works_or_is_tuning_or_raises(on_covey) -> None:
    """An option works if it changes the settings of covey's socket, whose effects have their own tests."""
    program = """
        KEY = zmq.curve_keypair()[0]
        VALUES = {"TCP_ACCEPT_FILTER": [b"10.0.0.1"], "METADATA": [b"X-Room:7"]}
        TYPES = "PAIR PUB SUB REQ REP DEALER ROUTER PULL PUSH XPUB XSUB STREAM".split()

        def settings(sock):
            core = sock.core
            own = core.socket
            options = {option.name: getattr(own, option.name) for option in own.declared_options()}
            topics = getattr(own, "topics_count", 0)
            security = dict(core.credentials._values), core.credentials.enforces_domain, core.filters
            return options, topics, security, core.send_timeout, core.receive_timeout

        def has_effect(option, value, sock):
            before = settings(sock)
            sock.set(option, value)
            return settings(sock) != before

        def has_effect_on_context(option, value):
            with zmq.Context() as context, context.socket(zmq.PUSH) as earlier:
                context.set(option, value)
                try:
                    with context.socket(zmq.PUSH) as later:
                        return settings(later) != settings(earlier)
                except zmq.ZMQError as error:
                    return error.errno == errno.EMFILE

        def classify(check, option, values, *arguments):
            effects = []
            for value in values:
                try:
                    effects.append(check(option, value, *arguments))
                except zmq.ZMQError:
                    pass
            return "raises" if not effects else "works" if any(effects) else "ignored"

        with zmq.Context() as context:
            for kind in TYPES:
                with context.socket(getattr(zmq, kind)) as sock:
                    for option in zmq.SocketOption:
                        usual = [b"a", KEY] if option._opt_type.name == "bytes" else [0, 1, 2, 1000]
                        print(option.name, classify(has_effect, option, VALUES.get(option.name, usual), sock))
                        try:
                            sock.get(option)
                        except zmq.ZMQError as error:
                            assert error.errno == errno.EINVAL, (option, error)
        for option in (*zmq.ContextOption, zmq.IPV6, zmq.BLOCKY):
            print(option.name, classify(has_effect_on_context, option, [0, 1]))
    """
    outcomes = [line.split() for line in on_covey.run(program).splitlines()]
    assert {name for name, outcome in outcomes if outcome == "ignored"} == _TUNING
    working = {name for name, outcome in outcomes if outcome == "works"}
    assert {"TCP_ACCEPT_FILTER", "IPC_FILTER_UID", "ZAP_ENFORCE_DOMAIN", "BLOCKY", "MAX_SOCKETS"} < working


def test_new_sockets_follow_the_ipv6_and_blocky_of_their_context(backend) -> None:
    program = """
        with zmq.Context() as context, context.socket(zmq.PUSH) as earlier:
            context.set(zmq.IPV6, 1)
            context.set(zmq.BLOCKY, 0)
            with context.socket(zmq.PUSH) as later:
                print(earlier.ipv6, earlier.linger, later.ipv6, later.linger)
                later.connect("ipc://nobody-listens")
                later.send(b"This message must not keep the context open.")
    """
    assert backend.run(program) == "0 -1 1 0"
