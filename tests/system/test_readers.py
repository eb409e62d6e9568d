"""The thread that watches sockets, under a loop that cannot do so itself, like Windows' default loop."""

import asyncio
import contextvars
import select
import socket
import threading
import time
from collections.abc import Iterator

import pytest

from covey.system.readers import SocketWatcher, poll_sockets, socket_watcher, wait_ready
from tests.marks import not_on_windows


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    add_reader = asyncio.AbstractEventLoop.add_reader
    add_writer = asyncio.AbstractEventLoop.add_writer
    remove_reader = asyncio.AbstractEventLoop.remove_reader
    remove_writer = asyncio.AbstractEventLoop.remove_writer


@pytest.fixture
def runner() -> Iterator[asyncio.Runner]:
    with asyncio.Runner(loop_factory=LoopWithoutReaders) as runner:
        yield runner
    for thread in threading.enumerate():
        if thread.name == "covey socket watcher":
            thread.join(5)
            assert not thread.is_alive()


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    first, second = socket.socketpair()
    first.setblocking(False)
    with first, second:
        yield first, second


@not_on_windows("the default loop has no `add_reader` there")
async def test_a_capable_loop_is_its_own_watcher() -> None:
    loop = asyncio.get_running_loop()
    assert socket_watcher(loop) is loop


def test_reading_continues_until_there_is_nothing_left(
    runner: asyncio.Runner, pair: tuple[socket.socket, socket.socket]
) -> None:
    mine, theirs = pair
    place = contextvars.ContextVar("place", default="elsewhere")

    async def main() -> list[tuple[bytes, str]]:
        watcher, done, got = socket_watcher(asyncio.get_running_loop()), asyncio.Event(), []

        def read(size: int) -> None:
            got.append((mine.recv(size), place.get()))
            if len(got) == 3:
                done.set()

        place.set("here")
        watcher.add_reader(mine, read, 2)
        theirs.send(b"123456")
        await done.wait()
        assert watcher.remove_reader(mine.fileno())
        assert not watcher.remove_reader(mine)
        theirs.send(b"unread")
        await asyncio.to_thread(int)
        return got

    assert runner.run(main()) == [(b"12", "here"), (b"34", "here"), (b"56", "here")]


def test_a_pending_callback_is_not_called_after_its_removal(runner: asyncio.Runner) -> None:
    async def main() -> int:
        watcher, calls, done = socket_watcher(asyncio.get_running_loop()), [], asyncio.Event()
        pairs = [socket.socketpair() for _ in range(8)]

        def stop() -> None:
            calls.append(1)
            for reader, _ in pairs:
                watcher.remove_writer(reader)
            done.set()

        for one, _ in pairs:
            watcher.add_writer(one, stop)
        await done.wait()
        await asyncio.to_thread(int)
        for one, other in pairs:
            one.close()
            other.close()
        return len(calls)

    assert runner.run(main()) == 1


def test_closed_or_excess_sockets_do_not_block_others(
    runner: asyncio.Runner, pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.system.select_thread._MAX_SOCKETS", 3)
    mine, theirs = pair

    async def main() -> bytes:
        watcher, got = socket_watcher(asyncio.get_running_loop()), asyncio.Future[bytes]()
        others = [socket.socketpair() for _ in range(10)]
        for one, _ in others:
            watcher.add_reader(one, pytest.fail, "nothing came")
        watcher.add_reader(mine, lambda: got.done() or got.set_result(mine.recv(9)))
        number = others[0][0].fileno()
        others[0][0].close()
        theirs.send(b"word")
        word = await got
        assert not watcher.remove_reader(number)
        for one, other in others[1:]:
            watcher.remove_reader(one)
            one.close()
            other.close()
        others[0][1].close()
        watcher.remove_reader(mine)
        return word

    assert runner.run(main()) == b"word"


def test_an_error_in_a_callback_reaches_the_loop_and_stops_nothing(
    runner: asyncio.Runner, pair: tuple[socket.socket, socket.socket]
) -> None:
    mine, theirs = pair

    async def main() -> list[BaseException]:
        loop, errors, done = asyncio.get_running_loop(), [], asyncio.Event()
        loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
        watcher: SocketWatcher = socket_watcher(loop)

        def read() -> None:
            if mine.recv(1) == b"2":
                done.set()
            else:
                raise ValueError("first")

        watcher.add_reader(mine, read)
        theirs.send(b"12")
        await done.wait()
        watcher.remove_reader(mine)
        return errors

    assert [str(error) for error in runner.run(main())] == ["first"]


@pytest.mark.parametrize("is_the_last", [True, False])
def test_the_thread_no_longer_uses_a_removed_socket(runner, pair, monkeypatch, is_the_last):
    mine, theirs = pair
    real_select, in_use, selecting = select.select, [], threading.Event()

    def late_select(readers, *rest):
        in_use.extend(readers)
        selecting.set()
        time.sleep(0.02)
        ready = real_select(readers, *rest)
        in_use.clear()
        return ready

    async def main():
        watcher = socket_watcher(asyncio.get_running_loop())
        for sock in pair[: 1 if is_the_last else 2]:
            watcher.add_reader(sock, pytest.fail, "nothing came")
        await asyncio.to_thread(selecting.wait)
        watcher.remove_reader(mine)
        assert mine.fileno() not in in_use
        watcher.remove_reader(theirs)

    monkeypatch.setattr(select, "select", late_select)
    runner.run(main())


@pytest.mark.parametrize("loop", [LoopWithoutReaders, asyncio.SelectorEventLoop])
def test_a_wait_ends_with_readiness_or_its_timeout_and_leaves_no_callback(loop):
    async def main():
        near, far = socket.socketpair()
        with near, far:
            assert not await wait_ready(near, 0.01)
            assert await wait_ready(near, to_write=True)
            far.send(b"x")
            assert await wait_ready(near)
            watcher = socket_watcher(asyncio.get_running_loop())
            assert not watcher.remove_reader(near.fileno())
            assert not watcher.remove_writer(near.fileno())

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(main())


def test_a_late_thread_hides_no_readable_socket(runner, pair, monkeypatch):
    mine, theirs = pair
    may_report = threading.Event()
    real_select = select.select

    def late_select(*arguments):
        if threading.current_thread().name == "covey socket watcher":
            may_report.wait()
        return real_select(*arguments)

    async def main():
        loop, received = asyncio.get_running_loop(), []
        watcher = socket_watcher(loop)
        watcher.add_reader(mine, lambda: received.append(mine.recv(1)))
        theirs.send(b"x")
        real_select([mine], [], [])
        await poll_sockets()
        may_report.set()
        watcher.remove_reader(mine)
        assert received == [b"x"]
        assert await wait_ready(mine, 0, to_write=True)

    monkeypatch.setattr(select, "select", late_select)
    runner.run(main())
