"""Waits for one new machine that has the code, and answers it."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from types import TracebackType
from typing import Self

from covey.discovery.mdns.zone import advertise
from covey.errors import CoveyError, ProtocolError
from covey.unexpected import stop_task

from .code import Code
from .line import LONGEST_FIRST, CodeLine, WrongCode
from .seeds import NumberTaken, SeedRefused, SeedSeat

SERVICE_TYPE = "_covey-join._tcp"
"""Announced by mDNS, under the number of the code."""
_SEED_AGAIN = 2.0
"""Seconds until a seed is asked again after its connection broke."""
_MOST_AT_ONCE = 8
"""Connections that are served at a time; each costs some milliseconds."""


class CodeUsed(CoveyError):
    """Somebody tried another code, so the code is void."""


class Invitation:
    """Accepts one machine with the right code while its context is open.

    A machine without the code gets one guess: after a wrong one the code is void. A machine that breaks off before
    the guess has learnt nothing.

    Args:
        interfaces: names or addresses; empty for all suitable ones.
        welcome: gives the new machine what it needs, and returns its name. It gets the machine's first message.
        seats: places at seeds where new machines beyond the local network find this one.
        patience: seconds within which a machine must have joined after it connected.

    Attributes:
        code: valid after entering.
        port: the same; where it listens, by TCP.
        refusals: the same; why seeds do not take part.
    """

    def __init__(
        self,
        interfaces: tuple[str, ...],
        welcome: Callable[[CodeLine, bytes], Awaitable[str]],
        seats: Sequence[SeedSeat] = (),
        patience: float = 10.0,
    ) -> None:
        self.patience = patience
        self.code = Code.new()
        self.port = 0
        self.refusals: dict[str, SeedRefused] = {}
        self._interfaces = interfaces
        self._welcome = welcome
        self._seats = seats
        self._stack = AsyncExitStack()
        self._served = 0
        self._is_used = False
        self._outcome: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    async def __aenter__(self) -> Self:
        """Listen, and announce the code's number; takes two or three seconds.

        Raises:
            InterfaceError: an interface is unknown or unusable.
            ResourceError: the port of mDNS cannot be shared.
        """
        async with AsyncExitStack() as stack:
            listening = _listening()
            self.port = listening.getsockname()[1]
            await stack.enter_async_context(await asyncio.start_server(self._serve, sock=listening))
            while not await self._announce(stack):
                self.code = Code.new()
            self._stack = stack.pop_all()
        return self

    async def _announce(self, stack: AsyncExitStack) -> bool:
        """Announce the code's number on the network and at the seeds; return False if it is taken."""
        announced = advertise(self.code.number, SERVICE_TYPE, self.port, interfaces=self._interfaces)
        async with AsyncExitStack() as attempt:
            await attempt.enter_async_context(announced)
            if announced.service.name != self.code.number:
                return False
            for seat in self._seats:
                try:
                    waiting = await seat.offer(int(self.code.number))
                except NumberTaken:
                    return False
                except SeedRefused as error:
                    self.refusals[seat.seed] = error
                else:
                    task = asyncio.create_task(
                        self._wait_at(seat, waiting), name=f"invitation at {seat.seed}"
                    )
                    attempt.push_async_callback(stop_task, task)
            await stack.enter_async_context(attempt.pop_all())
        return True

    async def _wait_at(self, seat: SeedSeat, waiting: socket.socket | None) -> None:
        """Answer the machines that come through a seed."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                try:
                    if waiting is None:
                        waiting = await seat.offer(int(self.code.number))
                    await seat.joined(waiting)
                    tasks.create_task(self._serve(*await asyncio.open_connection(sock=waiting)))
                    waiting = None
                except (OSError, EOFError, SeedRefused, NumberTaken):
                    await asyncio.sleep(_SEED_AGAIN)
                finally:
                    if waiting is not None:
                        waiting.close()
                        waiting = None

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop listening."""
        await self._stack.aclose()

    async def joined(self) -> str:
        """Wait until a machine has joined; return its name.

        Raises:
            CodeUsed: somebody tried another code.
            ProtocolError: the connection broke when the code was already used.
        """
        return await self._outcome

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._served += 1
        try:
            if self._served <= _MOST_AT_ONCE:
                async with asyncio.timeout(self.patience):
                    await self._answer(reader, writer)
        except (OSError, EOFError, TimeoutError, ProtocolError):
            pass  # it broke off before its guess
        finally:
            self._served -= 1
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = await CodeLine.answer(reader, writer, self.code)
        sealed = await line.sealed(LONGEST_FIRST)
        if self._is_used:
            return
        self._is_used = True
        try:
            self._outcome.set_result(await self._welcome(line, line.open(sealed)))
        except WrongCode:
            self._outcome.set_exception(CodeUsed("somebody tried another code, so this one is void"))
        except (OSError, EOFError, TimeoutError) as error:
            reason = f"the new machine broke off: {error or type(error).__name__}"
            self._outcome.set_exception(ProtocolError(reason))
        except CoveyError as error:
            self._outcome.set_exception(error)


def _listening() -> socket.socket:
    """Return a socket that accepts connections by IPv4 and, if the system has it, IPv6."""
    if socket.has_dualstack_ipv6():
        return socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    return socket.create_server(("", 0))
