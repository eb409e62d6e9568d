"""Options shared by several socket types: keeping only the newest message, and automatic messages to or about peers."""

from typing import Any

from covey.options import Option

from .pipe import Pipe
from .receiving import Receiver
from .socket import Socket


class Conflating(Socket):
    """A socket whose queues can keep only the newest message."""

    conflate = Option(
        False,
        "Keep only the newest message in each queue; high-water marks are ignored. Large messages grow stale in the "
        "kernel while the event loop is blocked, so compute with asyncio.to_thread().",
        number=54,
    )

    def conflates(self) -> bool:
        """Return whether the option is set."""
        return self.conflate


class Probing(Socket):
    """A socket that can send an empty message to each new peer, so that a ROUTER receives its routing id."""

    probe_router = Option(False, "Send an empty message to each new peer.", number=51)

    def pipe_opened(self, pipe: Pipe) -> None:
        """Send the empty message if the option is set."""
        if self.probe_router:
            pipe.write_first(b"")
        super().pipe_opened(pipe)


class SendsHello(Socket):
    """A socket that can send a fixed message to each new peer."""

    hello_msg = Option(b"", "Sent to each new peer as an ordinary message.", number=110)

    def pipe_opened(self, pipe: Pipe) -> None:
        """Send the message if the option is set."""
        if self.hello_msg:
            pipe.write_first(self.hello_msg)
        super().pipe_opened(pipe)


class Hiccup(Receiver[Any]):
    """A socket that can put a message into its own inbox when a connection that it initiated breaks."""

    hiccup_msg = Option(
        b"",
        "Message that the socket itself delivers when a connection that it initiated is lost.",
        number=114,
    )

    def pipe_interrupted(self, pipe: Pipe) -> None:
        """Deliver the message: the peer may have lost the state of this connection."""
        super().pipe_interrupted(pipe)
        if self.hiccup_msg:
            self.inject(pipe, self.as_received(pipe, self.hiccup_msg))

    def as_received(self, pipe: Pipe, message: bytes) -> Any:
        """Return the inbox entry for a message."""
        return message
