"""Access control of the backend: `inproc://`, ZAP handlers and filters."""

import pytest

from tests.marks import linux_only

pytestmark = pytest.mark.needs("zmq")

_HELPERS = """
    from contextlib import suppress
    from zmq.auth.thread import ThreadAuthenticator
    from zmq.utils.monitor import recv_monitor_message

    PUBLIC, SECRET = zmq.curve_keypair()
    FAILED = zmq.EVENT_HANDSHAKE_FAILED_AUTH | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL | zmq.EVENT_ACCEPT_FAILED

    def new_server(context, mechanism="NULL"):
        server = context.socket(zmq.PULL)
        if mechanism == "PLAIN":
            server.plain_server = True
        if mechanism == "CURVE":
            server.curve_secretkey, server.curve_server = SECRET, True
        return server

    def new_client(context, mechanism="NULL"):
        client = context.socket(zmq.PUSH)
        client.linger = 0
        if mechanism == "PLAIN":
            client.plain_username, client.plain_password = b"ann", b"guess"
        if mechanism == "CURVE":
            client.curve_publickey, client.curve_secretkey = zmq.curve_keypair()
            client.curve_serverkey = PUBLIC
        return client

    def admits(server, client, endpoint=None):
        '''Return whether a message arrives, rather than the event of a refusal.'''
        with client, server.get_monitor_socket(FAILED, f"inproc://{time.monotonic()}") as monitor:
            client.connect(endpoint or server.last_endpoint.decode())
            with suppress(zmq.Again):  # A client that is already refused has no queue, and would block for good.
                client.send(b"hello", zmq.DONTWAIT)
            assert zmq.select([server, monitor], [], [], 60)[0]
            server.disable_monitor()
            return bool(server.poll(0)) and server.recv() == b"hello"

    def refusing_handler(context):
        handler = ThreadAuthenticator(context)
        handler.deny("127.0.0.1")
        handler.start()
        return handler

    def stop(handler):
        handler.stop()
        with handler.context.socket(zmq.REP) as probe:  # libzmq releases the name in the background.
            while True:
                try:
                    probe.bind("inproc://zeromq.zap.01")
                    return probe.unbind("inproc://zeromq.zap.01")
                except zmq.ZMQError:
                    time.sleep(0.01)
"""


@linux_only("it reads /proc/net/unix")
def test_inproc_has_no_address_that_another_process_could_use_or_take(backend) -> None:
    program = """
        def named_sockets():
            own = {os.path.realpath(f"/proc/self/fd/{fd}").rpartition(":")[2] for fd in os.listdir("/proc/self/fd")}
            with open("/proc/net/unix") as table:
                return [row[7] for row in map(str.split, table) if len(row) > 7 and f"[{row[6]}]" in own]

        context = zmq.Context()
        server, early = new_server(context), new_client(context)
        early.connect("inproc://jobs")
        early.send(b"early")
        server.bind("inproc://jobs")
        assert server.recv() == b"early"
        print(named_sockets())
        server.bind(f"ipc://@visible-{os.getpid()}")
        print(len(named_sockets()))
        context.destroy(0)
    """
    assert backend.run(_HELPERS, program).split() == ["[]", "1"]


def test_a_forked_child_has_its_own_inproc_names(backend) -> None:
    program = """
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        context = zmq.Context()
        server = new_server(context)
        server.bind("inproc://jobs")
        if (child := os.fork()) == 0:
            own = zmq.Context()
            other = new_server(own)
            other.bind("inproc://jobs")
            os._exit(7 if admits(other, new_client(own)) else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
        print(server.poll(0), admits(server, new_client(context)))
        context.destroy(0)
    """
    assert backend.run(_HELPERS, program) == "0 True"


def test_every_mechanism_refuses_whom_libzmq_refuses(on_covey, on_libzmq) -> None:
    program = """
        import itertools
        for mechanism, domain, enforces, state in itertools.product(
            ("NULL", "PLAIN", "CURVE"), (b"", b"lab"), (0, 1), ("missing", "stopped", "late", "running")
        ):
            if (mechanism, domain, enforces) == ("PLAIN", b"", 1):
                continue  # libzmq aborts.
            context = zmq.Context()
            handler = refusing_handler(context) if state in ("stopped", "running") else None
            server = new_server(context, mechanism)
            if domain:
                server.zap_domain = domain
            server.set(zmq.ZAP_ENFORCE_DOMAIN, enforces)
            server.bind("tcp://127.0.0.1:*")
            if state == "stopped":
                handler = stop(handler)
            if state == "late":
                handler = refusing_handler(context)
            print(mechanism, domain, enforces, state, admits(server, new_client(context, mechanism)))
            if handler is not None:
                handler.stop()
            context.destroy(0)
    """
    expected = on_libzmq.run(_HELPERS, program).splitlines()
    assert {"PLAIN b'' 0 missing False", "CURVE b'lab' 1 stopped False", "CURVE b'' 0 missing True"} < {
        *expected
    }
    assert on_covey.run(_HELPERS, program).splitlines() == expected


def test_a_socket_that_has_used_a_handler_admits_nobody_after_its_end(on_covey) -> None:
    """libzmq admits new NULL and CURVE clients. It keeps refused ones out only because they do not try again."""
    program = """
        for mechanism in ("NULL", "PLAIN", "CURVE"):
            context = zmq.Context()
            handler = refusing_handler(context)
            server = new_server(context, mechanism)
            server.zap_domain = b"lab"
            server.bind("tcp://127.0.0.1:*")
            assert not admits(server, new_client(context, mechanism))
            stop(handler)
            print(admits(server, new_client(context, mechanism)))
            context.destroy(0)
    """
    assert on_covey.run(_HELPERS, program).split() == ["False"] * 3


def test_a_client_that_came_before_the_handler_is_not_refused_for_good(backend) -> None:
    program = """
        context = zmq.Context()
        server, client = new_server(context, "PLAIN"), new_client(context, "PLAIN")
        server.handshake_ivl = client.handshake_ivl = 1000  # libzmq may stall while the handler starts.
        server.bind("tcp://127.0.0.1:*")
        at_server = server.get_monitor_socket(FAILED)
        at_client = client.get_monitor_socket(zmq.EVENT_HANDSHAKE_FAILED_AUTH)
        client.connect(server.last_endpoint.decode())
        client.send(b"hello")
        recv_monitor_message(at_server)
        handler = ThreadAuthenticator(context)
        handler.configure_plain("*", {"ann": "guess"})
        handler.start()
        print(server.recv(copy=False)["User-Id"], at_client.poll(0))
        handler.stop()
        context.destroy(0)
    """
    assert backend.run(_HELPERS, program) == "ann 0"


def test_both_monitors_report_a_refusal_with_its_status(backend) -> None:
    program = """
        for mechanism in ("PLAIN", "CURVE"):
            context = zmq.Context()
            handler = refusing_handler(context)
            server, client = new_server(context, mechanism), new_client(context, mechanism)
            monitors = [sock.get_monitor_socket(zmq.EVENT_HANDSHAKE_FAILED_AUTH) for sock in (server, client)]
            server.bind("tcp://127.0.0.1:*")
            client.connect(server.last_endpoint.decode())
            for monitor in monitors:
                assert monitor.poll(60_000)
                print(int(recv_monitor_message(monitor)["value"]))
            handler.stop()
            context.destroy(0)
    """
    assert backend.run(_HELPERS, program).split() == ["400"] * 4


_FILTERED = """
    def passes(endpoint, *filters, via=None, ipv6=False):
        context = zmq.Context()
        server = new_server(context)
        server.ipv6 = ipv6
        for option, value in filters:
            server.set(option, value)
        server.bind(endpoint)
        port = server.last_endpoint.decode().rpartition(":")[2]
        client = new_client(context)
        client.ipv6 = "[" in (via or "")
        is_admitted = admits(server, client, via and f"tcp://{via}:{port}")
        context.destroy(0)
        return is_admitted
"""


def test_tcp_filters_admit_only_their_networks(backend) -> None:
    program = """
        TCP, HERE = zmq.TCP_ACCEPT_FILTER, "tcp://127.0.0.1:*"
        assert passes(HERE, (TCP, b"127.0.0.1"))
        assert passes(HERE, (TCP, b"127.9.9.9/8"), (TCP, b"10.0.0.1"))
        assert not passes(HERE, (TCP, b"127.0.0.2"), (TCP, b"10.0.0.0/8"))
        assert passes("tcp://*:*", (TCP, b"127.0.0.1"), via="127.0.0.1", ipv6=True)
        assert not passes("tcp://*:*", (TCP, b"127.0.0.1"), via="[::1]", ipv6=True)
        assert passes("tcp://*:*", (TCP, b"[::1]"), via="[::1]", ipv6=True)
        assert passes("ipc://*", (TCP, b"10.0.0.1"))
        assert passes("inproc://jobs", (TCP, b"10.0.0.1"))
        with zmq.Context() as context, new_server(context) as server:
            for invalid in (b"", b"localhost", b"*", b"10.0.0.0/33", b"\\xff"):
                try:
                    server.set(TCP, invalid)
                except zmq.ZMQError as error:
                    print(errno.errorcode[error.errno])
            server.bind(HERE)
            server.set(TCP, b"10.0.0.1")
            assert admits(server, new_client(context))
    """
    assert backend.run(_HELPERS, _FILTERED, program).split() == ["EINVAL"] * 5


@linux_only("libzmq has all three filters only there")
def test_ipc_filters_admit_only_their_processes(backend) -> None:
    program = """
        own = {zmq.IPC_FILTER_UID: os.getuid(), zmq.IPC_FILTER_GID: os.getgid(), zmq.IPC_FILTER_PID: os.getpid()}
        others = [(option, value + 54_321) for option, value in own.items()]
        for matching, other in zip(own.items(), others):
            print(passes("ipc://*", matching), passes("ipc://*", other), passes("ipc://*", matching, *others))
        print(passes("tcp://127.0.0.1:*", *others), passes("inproc://jobs", *others))
    """
    assert backend.run(_HELPERS, _FILTERED, program).splitlines() == [*["True False True"] * 3, "True True"]


def test_the_group_filter_admits_the_members_of_the_group(on_covey) -> None:
    program = """
        import grp, pwd
        members = {54_321: [pwd.getpwuid(os.getuid()).pw_name], 54_322: ["somebody else"]}
        grp.getgrgid = lambda group: grp.struct_group(("staff", "x", group, members[group]))
        print(*(passes("ipc://*", (zmq.IPC_FILTER_GID, group)) for group in members))
    """
    assert on_covey.run(_HELPERS, _FILTERED, program) == "True False"


def test_an_ipc_filter_raises_where_the_system_cannot_enforce_it(on_covey) -> None:
    program = """
        import covey.pyzmq.filters
        covey.pyzmq.filters.REPORTS_PEER_PROCESS = False
        with zmq.Context() as context, context.socket(zmq.PULL) as server:
            try:
                server.set(zmq.IPC_FILTER_UID, 0)
            except zmq.ZMQError as error:
                print(errno.errorcode[error.errno], error)
    """
    printed = on_covey.run(program)
    assert printed.startswith("EINVAL")
    assert "permissions" in printed
