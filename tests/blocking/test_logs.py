"""Log handlers never run under a loop's lock."""

import contextvars
import gc
import logging
import threading
import warnings

import pytest

import covey.blocking as covey
from covey.blocking import logs
from covey.blocking.program import program
from covey.blocking.signals import Lock
from tests.waiting import blocking_until

request = contextvars.ContextVar("request", default=None)


class Handler(logging.Handler):
    def __init__(self, emit):
        super().__init__()
        self.emit = emit


@pytest.fixture
def handle():
    """Return a function that adds a handler to the root logger."""
    root = logging.getLogger()
    added = []

    def add(emit):
        added.append(Handler(emit))
        root.addHandler(added[-1])
        return added[-1]

    yield add
    logs.log_thread.catch_up(60)
    for handler in added:
        root.removeHandler(handler)


def warn():
    logging.captureWarnings(True)
    with warnings.catch_warnings(action="always"):
        warnings.warn("text", stacklevel=1)
    logging.captureWarnings(False)


@pytest.mark.parametrize(
    "log",
    [
        lambda: logging.getLogger("covey.mesh.new").warning("text"),
        lambda: logging.getLogger("asyncio").error("text"),
        lambda: logging.getLogger().warning("text"),
        warn,
    ],
    ids=["covey", "asyncio", "root", "warnings"],
)
def test_a_record_is_handled_outside_the_lock_with_its_context(handle, log):
    seen = []
    handle(lambda record: seen.append((Lock.is_any_held(), request.get(), record.thread)))
    context = contextvars.Context()
    context.run(request.set, 7)
    context.run(program().call, log)
    logs.log_thread.catch_up(60)
    assert seen == [(False, 7, threading.get_ident())]


def test_the_loop_does_not_wait_for_a_handler_that_is_in_use(handle):
    seen = []
    handler = handle(lambda record: seen.append(record.getMessage()))
    log = logging.getLogger("covey.test")
    with handler.lock:
        thread = threading.Thread(target=program().call, args=(lambda: [log.error(n) for n in "abc"],))
        thread.start()
        thread.join(60)
        assert not thread.is_alive()
    blocking_until(lambda: seen == ["a", "b", "c"])


def test_the_warning_of_a_finalizer_is_shown_outside_the_lock():
    seen = []
    with (
        warnings.catch_warnings(action="always"),
        covey.Node(secret=covey.Secret.generate(), interface="lo") as node,
    ):
        warnings.showwarning = lambda message, *_: seen.append(
            ("never offered" in str(message), Lock.is_any_held())
        )
        node.serve("forgotten", print)
        while not seen:
            node.flush()
            gc.collect()
    assert seen == [(True, False)]


def test_a_replaced_record_factory_is_wrapped_again(handle):
    seen = []
    handle(lambda _: seen.append(Lock.is_any_held()))

    async def log():
        logging.getLogger("covey.replaced").warning("text")

    program()
    logging.setLogRecordFactory(logging.LogRecord)
    program().wait_for(log)
    blocking_until(lambda: seen == [False])


def test_the_error_of_a_handler_is_printed_and_does_not_reach_covey(handle, capsys):
    handle(lambda _: 1 / 0)
    program().call(lambda: logging.getLogger("covey.test").warning("text"))
    logs.log_thread.catch_up(60)
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_records_for_a_stuck_handler_are_bounded_and_counted(handle, monkeypatch):
    monkeypatch.setattr(logs, "_MAX_QUEUED", 5)
    seen = []
    handler = handle(lambda record: seen.append(record.getMessage()))
    with handler.lock, program():
        for _ in range(20):
            logging.getLogger("covey.test").warning("text")
    blocking_until(lambda: seen and seen[-1].startswith("dropped"))
    assert seen.count("text") + int(seen[-1].split()[1]) == 20


def test_a_handler_may_publish_and_wait_without_feedback(handle, caplog):
    caplog.set_level(logging.DEBUG)
    secret = covey.Secret.generate()
    with (
        covey.Node("app", secret=secret, interface="lo") as node,
        covey.Node("reader", secret=secret, interface="lo") as reader,
        reader.subscribe("log") as lines,
        node.serve("work", lambda _: 1 / 0),
    ):
        node.wait_subscribed("log", timeout=60)
        handler = handle(lambda record: node.publish("log", record.getMessage(), wait=True))
        with pytest.raises(covey.ServiceError):
            reader.call("work", timeout=60)
        while "'work'" not in lines.next(timeout=60).value:
            pass
        caplog.clear()
        for number in range(500):
            logging.info("line %d", number)
        while lines.next(timeout=60).value != "line 499":
            pass
        logging.getLogger().removeHandler(handler)
        logs.log_thread.catch_up(60)
    assert len(caplog.records) < 750
