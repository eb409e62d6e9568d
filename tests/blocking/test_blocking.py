"""Concerns of the blocking API only: threads, Ctrl-C, forks, notebooks and busy programs."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
from pathlib import Path

import pytest

import covey.blocking as covey
from covey.blocking.program import program
from tests.blocking import stubs
from tests.lan import Program
from tests.lan.host import environment
from tests.marks import forks_with_threads
from tests.waiting import blocking_until

TYPIST = Path(__file__).parents[1] / "lan" / "programs" / "typist.py"


def run(program: str, *, expected: int = 0, interrupt: bool = False) -> str:
    """Run a program and return what it prints; with `interrupt`, press Ctrl-C once it has printed a line."""
    process = subprocess.Popen(
        [sys.executable, "-W", "error", "-c", textwrap.dedent(program)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    try:
        first = ""
        if interrupt:
            first = process.stdout.readline()
            time.sleep(0.2)
            process.send_signal(signal.SIGINT)
        output, errors = process.communicate(timeout=30)
    finally:
        process.kill()
        process.wait()
    assert process.returncode == expected, errors
    assert expected or ("Traceback" not in errors and "Exception ignored" not in errors), errors
    return first + output


async def run_forked(program: str, *, interrupt: bool = False) -> str:
    """Do what `run` does with covey already imported, for a program whose start and end do not matter."""
    code = f"import warnings; warnings.simplefilter('error')\n{textwrap.dedent(program)}"
    process = await Program.start_python([sys.executable, "-c", code], environment())
    try:
        first = ""
        if interrupt:
            first = await process.readline() + "\n"
            await asyncio.sleep(0.2)
            process.send_signal(signal.SIGINT)
        done = await process.finish(30)
    finally:
        await process.close()
    assert done.status == 0, done.errors
    assert "Traceback" not in done.errors
    assert "Exception ignored" not in done.errors
    return first + done.output


def test_threads_share_a_socket() -> None:
    received: list[bytes] = []
    with covey.Push() as push, covey.Pull() as pull:
        push.connect(pull.bind("tcp://127.0.0.1:*"))

        def send(name: int) -> None:
            for number in range(100):
                push.send(b"%d %d" % (name, number))

        def receive() -> None:
            for _ in range(100):
                received.append(pull.recv(timeout=60))  # noqa: PERF401 - each as it comes

        threads = [threading.Thread(target=send, args=(name,)) for name in range(4)]
        threads += [threading.Thread(target=receive) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(20)
    assert sorted(received) == sorted(b"%d %d" % (name, number) for name in range(4) for number in range(100))


def test_a_proxy_runs_in_a_thread() -> None:
    with covey.Push() as push, covey.Pull() as frontend, covey.Push() as backend, covey.Pull() as pull:
        push.connect(frontend.bind("tcp://127.0.0.1:*"))
        backend.connect(pull.bind("tcp://127.0.0.1:*"))
        proxy = covey.Proxy(frontend, backend)
        thread = threading.Thread(target=proxy.run)
        thread.start()
        push.send(b"through")
        assert pull.recv(timeout=60) == b"through"
        proxy.stop()
        thread.join(60)
        assert not thread.is_alive()


def test_a_proxy_begins_with_the_messages_that_were_read_ahead() -> None:
    with covey.Push() as push, covey.Pull() as frontend, covey.Push() as backend, covey.Pull() as pull:
        push.connect(frontend.bind("inproc://ahead"))
        backend.connect(pull.bind("inproc://behind"))
        push.send_many([b"first", b"second", b"third"])
        assert frontend.recv(timeout=60) == b"first"
        proxy = covey.Proxy(frontend, backend)
        thread = threading.Thread(target=proxy.run)
        thread.start()
        try:
            assert [pull.recv(timeout=60) for _ in range(2)] == [b"second", b"third"]
        finally:
            proxy.stop()
            thread.join(60)


def test_a_zero_timeout_returns_a_queued_message() -> None:
    with covey.Push() as push, covey.Pull() as pull:
        push.connect(pull.bind("inproc://here"))
        push.send(b"1")
        push.send(b"2")
        assert pull.recv(timeout=60) == b"1"
        assert pull.recv(timeout=0) == b"2"
        with pytest.raises(TimeoutError):
            pull.recv(timeout=0)
        with pytest.raises(TimeoutError):
            pull.next(timeout=0.01)


def test_closing_a_socket_ends_the_wait_of_another_thread() -> None:
    pull = covey.Pull()
    threading.Timer(0.1, pull.close).start()
    with pytest.raises(covey.SocketClosed):
        pull.recv(timeout=60)


def test_handlers_may_call_the_same_api() -> None:
    secret = covey.Secret.generate()
    with (
        covey.Node("a", secret=secret, interface="lo") as a,
        covey.Node("b", secret=secret, interface="lo") as b,
    ):

        def outer(call: covey.Call) -> bytes:
            return a.call("inner", call.data, timeout=60) + b" outer"

        def inner(call: covey.Call) -> bytes:
            time.sleep(0.01)
            return call.data + b" inner"

        with a.serve("outer", outer, limit=1), b.serve("inner", inner):
            b.wait_for_service("outer", timeout=60)
            assert b.call("outer", b"hello", timeout=60) == b"hello inner outer"


@pytest.mark.integration
def test_a_handler_with_a_limit_of_one_never_runs_twice_at_once() -> None:
    running = most = 0
    may_return = threading.Event()

    def slow(_: covey.Call) -> bytes:
        nonlocal running, most
        running += 1
        most = max(most, running)
        may_return.wait(60)
        running -= 1
        return b""

    options = {"secret": covey.Secret.generate(), "interface": "lo"}
    with covey.Node("a", **options) as a, covey.Node("b", **options) as b, a.serve("slow", slow, limit=1):
        b.wait_for_service("slow", timeout=60)
        may_return.set()
        b.call("slow", timeout=60)  # This opens the connections, so that the next calls arrive in time.
        may_return.clear()
        for _ in range(3):
            with pytest.raises(covey.CallTimeout):
                b.call("slow", timeout=0.1)
        may_return.set()
        assert b.call("slow", timeout=60) == b""
    assert most == 1


def test_an_authenticator_may_call_the_same_api() -> None:
    keys = covey.CurveKeys.generate()
    with covey.Push() as push, covey.Pull() as questions:
        push.connect(questions.bind("tcp://127.0.0.1:*"))

        def decide(_: object) -> bool:
            push.send(b"who is it?", timeout=60)
            return questions.recv(timeout=60) == b"who is it?"

        security = covey.CurveServer(keys, authenticator=covey.Asking(decide))
        with covey.Pull(security=security) as pull, covey.Push() as friend:
            client = covey.CurveClient(covey.CurveKeys.generate(), keys.public)
            friend.connect(pull.bind("tcp://127.0.0.1:*"), security=client)
            friend.send(b"me")
            assert pull.recv(timeout=60) == b"me"


@pytest.mark.integration
def test_closed_sockets_leave_nothing_behind() -> None:
    gc.collect()
    before = program().call(lambda: len(program()._open))
    for _ in range(20):
        socket = covey.Pull()
        socket.close()
        with covey.Pull():
            pass
        covey.Pull()
        del socket
    gc.collect()
    blocking_until(lambda: program().call(lambda: len(program()._open)) <= before)


def test_an_open_object_stays_open_until_it_is_closed() -> None:
    node = covey.Node("prompt", secret=covey.Secret.generate(), interface="lo").open(timeout=60)
    assert node.peers() == ()
    node.close()
    with pytest.raises(covey.StateError):
        node.peers()


def test_an_unreferenced_socket_is_flushed_and_closed() -> None:
    with covey.Pull() as pull:
        push = covey.Push()
        push.connect(pull.bind("tcp://127.0.0.1:*"))
        push.send(b"last")
        del push
        gc.collect()
        assert pull.recv(timeout=60) == b"last"


@pytest.mark.integration
@pytest.mark.parametrize("wait", ["time.sleep(60)", "pull.recv()"])
@pytest.mark.parametrize(
    ("name", "handler", "expected"),
    [
        ("SIGINT", "signal.default_int_handler", "KeyboardInterrupt()"),
        ("SIGINT", "leave", "handled\nSystemExit(130)"),
        ("SIGTERM", "leave", "handled\nSystemExit(143)"),
    ],
)
async def test_a_signal_during_a_finalizer_is_handled_once_and_not_lost(
    wait, name, handler, expected
) -> None:
    output = await run_forked(
        f"""
        import signal, sys, time
        import covey.blocking as covey
        from covey.blocking.program import program
        def interrupt(_):
            del program().call_next
            signal.raise_signal(signal.{name})
        def leave(number, _):
            print("handled")
            sys.exit(128 + number)
        signal.signal(signal.{name}, {handler})
        with covey.Pull() as pull:
            push = covey.Push()
            try:
                program().call_next = interrupt
                del push
                {wait}
            except BaseException as error:
                print(repr(error))
        """
    )
    assert output == f"{expected}\n"


@pytest.mark.integration
def test_an_exception_from_a_finalizer_does_not_abort_the_cleanup_at_exit() -> None:
    output = run(
        """
        import atexit, signal
        from covey.blocking.signals import signals
        @atexit.register
        def clean_up():
            signals.raise_later(SystemExit())
            signal.raise_signal(signal.SIGURG)
            print("clean")
        """
    )
    assert output == "clean\n"


@pytest.mark.integration
def test_ctrl_c_interrupts_a_wait_and_loses_no_message() -> None:
    output = run(
        """
        import covey.blocking as covey
        with covey.Push() as push, covey.Pull() as pull:
            push.connect(pull.bind("tcp://127.0.0.1:*"))
            try:
                print("ready", flush=True)
                pull.recv()
            except KeyboardInterrupt:
                push.send(b"after")
                print(pull.recv(timeout=60).decode())
        """,
        interrupt=True,
    )
    assert output == "ready\nafter\n"


@pytest.mark.integration
def test_repeated_ctrl_c_loses_no_message() -> None:
    output = run(
        """
        import os, signal, threading, time
        import covey.blocking as covey
        count, received, interrupts = 3000, [], 0
        with covey.Push() as push, covey.Pull() as pull:
            push.connect(pull.bind("tcp://127.0.0.1:*"))
            def send():
                for number in range(count):
                    while interrupts < number // 100:  # A receiver that never waits is never interrupted.
                        time.sleep(0.001)
                    push.send(b"%d" % number)
            is_started = is_over = False
            def interrupt():
                while not is_over:
                    time.sleep(0.003)
                    if is_started:  # Thread.start waits, too.
                        os.kill(os.getpid(), signal.SIGUSR1)
            def interrupted(*_):
                # Only in a wait: between two statements, Python itself could lose the result.
                import sys
                frame = sys._getframe(1)
                while frame and frame.f_code.co_name != "wait":
                    frame = frame.f_back
                if frame:
                    raise KeyboardInterrupt
            signal.signal(signal.SIGUSR1, interrupted)
            threading.Thread(target=send).start()
            thread = threading.Thread(target=interrupt)
            thread.start()
            is_started = True
            while len(received) < count:
                try:
                    received.append(int(pull.recv(timeout=60)))
                except KeyboardInterrupt:
                    interrupts += 1
            is_over = True
            thread.join()
        assert interrupts and received == list(range(count)), (interrupts, len(received))
        print("all")
        """
    )
    assert output == "all\n"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("setup", "wait"),
    [
        ("messages = iter(enter(node.subscribe('x')))", "next(messages)"),
        ("pass", "node.wait_for_peers()"),
        ("node.services()", "node.wait_for_service('x')"),
        ("events = node.events()", "next(events)"),
        (
            "enter(enter(covey.Node('b', **options)).serve('x', slow)); node.wait_for_service('x')",
            "node.call('x')",
        ),
        ("browser = enter(covey.browse('_http._tcp', interfaces='lo'))", "browser.next()"),
        (
            "covey.Node('b', **options).open().close()",
            "while True: covey.Node('b', **options).open().close()",
        ),
        ("push = enter(covey.Push())", "push.send(b'to nobody')"),
        ("proxy, ends = covey.proxy, (enter(covey.Pull()), enter(covey.Push()))", "proxy(*ends)"),
    ],
)
async def test_ctrl_c_interrupts_every_wait(setup: str, wait: str) -> None:
    # The setup comes before "ready", because Python itself warns about an open file if Ctrl-C interrupts an import.
    output = await run_forked(
        f"""
        import contextlib, time
        import covey.blocking as covey
        options = {{"secret": covey.Secret.generate(), "interface": "lo"}}
        def slow(call):
            time.sleep(9)
        with covey.Node("a", **options) as node, contextlib.ExitStack() as stack:
            enter = stack.enter_context
            {setup}
            try:
                print("ready", flush=True)
                {wait}
            except KeyboardInterrupt:
                print("interrupted")
        """,
        interrupt=True,
    )
    assert output == "ready\ninterrupted\n"


@pytest.mark.integration
def test_ctrl_c_ends_the_waits_of_all_threads() -> None:
    output = run(
        """
        import os, threading, time
        from covey.mesh import preload
        import covey.blocking as covey
        # Python exits with 1 instead of SIGINT if another thread imports at that moment, so the node must not.
        for name in preload.CONNECTING + preload.PROTECTED + preload.MDNS:
            __import__(name)
        node = covey.Node("a", secret=covey.Secret.generate(), interface="lo").open()
        pull = covey.Pull()
        begun = threading.Barrier(3)
        def read(messages):
            try:
                begun.wait()
                for message in messages:
                    pass
            finally:
                os.write(1, b"ended\\n")  # whole, from two threads
        threads = [threading.Thread(target=read, args=(source,)) for source in (node.subscribe(), pull)]
        for thread in threads:
            thread.start()
        begun.wait()
        print("ready", flush=True)
        while True:
            time.sleep(0.1)  # A signal that arrives while the thread hands over the GIL does not end its sleep.
        """,
        interrupt=True,
        expected=-signal.SIGINT,
    )
    assert output == "ready\nended\nended\n"


@pytest.mark.integration
def test_after_ctrl_c_a_node_finishes_leaving_although_its_threads_end_first(tmp_path: Path) -> None:
    covey.Secret.generate().save(path := tmp_path / "secret")
    with covey.Node("b", secret=covey.Secret.load(path), interface="lo") as node, node.events() as events:
        run(
            f"""
            import threading, time
            from covey.mesh import preload
            import covey.blocking as covey
            for name in preload.CONNECTING + preload.PROTECTED + preload.MDNS:  # as in the test above
                __import__(name)
            node = covey.Node("a", secret=covey.Secret.load({str(path)!r}), interface="lo").open()
            node.wait_for_peers(1)
            threading.Thread(target=list, args=(node.subscribe().open(),)).start()
            print("ready", flush=True)
            while True:
                time.sleep(0.1)
            """,
            interrupt=True,
            expected=-signal.SIGINT,
        )
        assert next(event for event in events if isinstance(event, covey.Exited)).reason == "goodbye"


@pytest.mark.integration
def test_a_program_ends_quietly_while_a_daemon_thread_waits() -> None:
    run(
        """
        import threading
        import covey.blocking as covey
        pull = covey.Pull()
        threading.Thread(target=pull.recv, daemon=True).start()
        """
    )


@pytest.mark.integration
def test_a_program_ends_quietly_if_its_objects_outlive_covey() -> None:
    """As in programs frozen by PyInstaller, and under debuggers: something else refers to the main module."""
    run(
        """
        import sys, threading
        import covey.blocking as covey
        pull = covey.Pull()
        pull.bind("inproc://pictures")
        node = covey.Node("a", secret=covey.Secret.generate(), interface="lo").open()
        readings = node.subscribe("temp/")
        threading.program = sys.modules["__main__"]
        """
    )


@pytest.mark.integration
def test_a_program_exits_quietly_while_its_node_is_still_importing() -> None:
    """A node's lazy imports start threads, which Python refuses during shutdown."""
    run(
        """
        import covey.blocking as covey
        node = covey.Node(secret=covey.Secret.generate(), discover=["beacon", "mdns"], interface="lo").open()
        node.publish("temp", 21.5)
        """
    )


@pytest.mark.integration
def test_creating_a_socket_fails_without_descriptors_and_works_again_later() -> None:
    output = run(
        """
        import os, resource, sys
        sys.unraisablehook = lambda _: None  # asyncio's, of an event loop that it could not finish
        import covey.blocking as covey
        covey.Pull
        resource.setrlimit(resource.RLIMIT_NOFILE, (16, 16))
        taken = []
        try:
            while True:
                taken.append(os.dup(0))
        except OSError:
            pass
        try:
            covey.Pull()
        except covey.ResourceError as error:
            print(error)
        for descriptor in taken:
            os.close(descriptor)
        covey.Pull().close()
        """
    )
    assert "Too many open files" in output


@pytest.mark.integration
def test_it_works_inside_a_running_event_loop() -> None:
    """As in a notebook, whose cells run inside one."""
    output = run(
        """
        import asyncio
        import covey.blocking as covey
        async def cell():
            options = {"secret": covey.Secret.generate(), "interface": "lo"}
            with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
                a.wait_for_peers(timeout=60)
                readings = b.subscribe("temp/").open()
                a.publish("temp/x", 1, keep=True)
                print(next(readings).value)
                with a.serve("hello", lambda call: b"hello " + call.data):
                    b.wait_for_service("hello", timeout=60)
                    print(b.call("hello", b"b").decode())
        asyncio.run(cell())
        """
    )
    assert output == "1\nhello b\n"


@pytest.mark.integration
def test_the_interactive_prompt_survives_ctrl_c_during_a_wait() -> None:
    lines = [
        "import covey.blocking as covey",
        "node = covey.Node(secret=covey.Secret.generate(), interface='lo').open()",
        "readings = node.subscribe('temp/', own=True)",
        "node.publish('temp/x', 20)",
        "next(readings).value + 1000",
        "print('waiting'); next(readings)",
    ]
    script = [part for line in lines for part in (">>> ", line)]
    script += ["waiting\r", "\x03", "KeyboardInterrupt", "node.publish('temp/x', 22)"]
    script += [">>> ", "readings.next(timeout=60).value + 1000", "1022", "exit()"]
    done = subprocess.run(
        [sys.executable, TYPIST, *script, "--", sys.executable, "-q", "-i"],
        capture_output=True,
        text=True,
        timeout=30,
        env=os.environ | {"TERM": "dumb"},
    )
    assert done.returncode == 0, done.stdout
    assert "1020\n" in done.stdout


@pytest.mark.integration
def test_a_program_that_exits_without_closing_flushes_and_says_goodbye() -> None:
    with covey.Pull() as pull:
        endpoint = pull.bind("tcp://127.0.0.1:*")
        with covey.Node("here", secret=covey.Secret(bytes(32)), interface="lo") as node:
            events = node.events()
            run(
                f"""
                import covey.blocking as covey
                node = covey.Node("there", secret=covey.Secret(bytes(32)), interface="lo").open()
                node.wait_for_peers(timeout=60)
                push = covey.Push()
                push.connect({endpoint!r})
                push.send(b"last")
                """
            )
            assert pull.recv(timeout=60) == b"last"
            reasons = []
            while not reasons:
                event = events.next(timeout=60)
                reasons += [event.reason] if isinstance(event, covey.Exited) else []
            assert reasons == ["goodbye"]


@pytest.mark.integration
def test_a_cpu_bound_program_stays_in_its_mesh() -> None:
    secret = covey.Secret.generate()
    options = {"secret": secret, "interface": "lo", "evasive": 0.5, "expired": 1.0}
    with covey.Node("busy", **options) as busy, covey.Node("other", **options) as other:
        other.wait_for_peers(timeout=60)
        end = time.monotonic() + 3
        while time.monotonic() < end:
            sum(range(100_000))
        assert [peer.name for peer in other.peers()] == ["busy"]
        assert [peer.name for peer in busy.peers()] == ["other"]
        events = other.events()
        assert not isinstance(events.next(timeout=60), covey.Exited)


@pytest.mark.integration
@forks_with_threads
def test_a_forked_process_starts_with_fresh_state() -> None:
    with covey.Pull() as pull:
        endpoint = pull.bind("tcp://127.0.0.1:*")
        child = os.fork()
        if child == 0:
            try:
                try:
                    pull.recv(timeout=60)
                except covey.StateError:
                    with covey.Push() as push:
                        push.connect(endpoint)
                        push.send(b"from the child")
            finally:
                os._exit(0)
        assert pull.recv(timeout=60) == b"from the child"
        assert os.waitpid(child, 0)[1] == 0


def test_a_wait_inside_the_loop_is_refused() -> None:
    async def handler() -> bytes:
        return pull.recv()

    with covey.Pull() as pull, pytest.raises(covey.StateError, match="inside covey's event loop"):
        program().wait_for(handler)


@pytest.mark.needs("ruff")
def test_the_stub_is_up_to_date() -> None:
    assert stubs.FILE.read_text() == stubs.stubs(), "regenerate them: python -m tests.blocking.stubs"
