"""SealedGroup: the `security=` argument of RADIO and DISH that encrypts their multicast.

::

    group = covey.SealedGroup("weather")
    radio = covey.Radio(security=group)
    dish = covey.Dish(security=group)

`welcome` and `dismiss` add and remove members: those that can read our messages, and whose messages we accept. The
caller must send what these functions and `take` return to the members, over channels that are encrypted and
authenticated. `covey.Node.sealed_group` does all that.
"""

import os
from collections.abc import Callable, Mapping
from typing import NoReturn

from covey.errors import OptionError, ProtocolError
from covey.security.group.messages import Have, Key, Want, decode, encode
from covey.security.group.receiver import GroupCounts, GroupReceiver
from covey.security.group.sender import GroupSender

from .mechanism import Mechanism

KeyDelivery = tuple[str, bytes]
"""A message and the member to send it to."""

_MAX_NAME_LENGTH = 255
_CIPHERS = {"ChaChaPoly": 1, "AESGCM": 2}


Refusal = Callable[[str, int, int], None]
"""Called with the address at which records arrived, how many of them were altered, and how many were replays."""


class SealedGroup:
    """The keys of one process in one group: its own as a sender, and those of the senders that it can read.

    Args:
        name: the group's name, which never appears on the network.
        sign: whether to sign outgoing messages, so that other members cannot impersonate this process.
        cipher: ChaChaPoly or AESGCM; by default the one that is faster on this machine.

    Raises:
        OptionError: the name is empty or longer than 255 bytes, or the cipher is unknown.
    """

    mechanism = "GROUP"
    as_server = False
    authenticator = None

    def __init__(self, name: str, *, sign: bool = False, cipher: str | None = None) -> None:
        # Load the crypto library now, so that the first send does not stall on the import.
        from covey.security.group.signing import Ed25519Signer, verify

        from .noise.ciphers import fast_cipher

        encoded = name.encode()
        if not 0 < len(encoded) <= _MAX_NAME_LENGTH:
            raise OptionError("name", f"must have 1 to {_MAX_NAME_LENGTH} bytes; got {len(encoded)}")
        chosen = cipher or fast_cipher()
        if chosen not in _CIPHERS:
            raise OptionError("cipher", f"must be one of {', '.join(_CIPHERS)}; got {chosen!r}")
        self.name = name
        self._encoded_name = encoded
        self.sender = GroupSender(encoded, _CIPHERS[chosen], os.urandom, Ed25519Signer() if sign else None)
        self.receiver = GroupReceiver(encoded, verify, self.sender.is_member, self.sender.has_sealed_with)
        self._watchers: list[Callable[[], None]] = []
        self.on_refused: Refusal | None = None
        """Called when records were refused."""

    # -- members

    @property
    def members(self) -> tuple[str, ...]:
        """The members that can read our messages."""
        return self.sender.members

    @property
    def senders(self) -> tuple[str, ...]:
        """The members whose messages we can read."""
        return self.receiver.senders

    def welcome(self, member: str, *, may_speak: bool = True) -> list[KeyDelivery]:
        """Add a member: it can read what we send from now on, and we accept its keys. Return messages to send.

        A member that can read our messages could also forge them, unless we sign. We therefore start signing as soon as
        there is a read-only member (`may_speak=False`).
        """
        if not may_speak and not self.sender.signs:
            from covey.security.group.signing import Ed25519Signer

            self.sender.start_signing(Ed25519Signer())
        self.sender.welcome(member)
        return self.outgoing()

    def dismiss(self, member: str, now: float) -> list[KeyDelivery]:
        """Remove a member: its messages are refused at once, and it loses access to ours within a second.

        Args:
            member: its name, as given to `welcome`.
            now: the loop's time, in seconds.
        """
        self.sender.dismiss(member, now)
        self.receiver.forget(member)
        return self.outgoing()

    def take(
        self,
        member: str,
        message: bytes,
        now: float | None = None,
        *,
        may_speak: Callable[[], bool] = lambda: True,
    ) -> list[KeyDelivery]:
        """Process a member's key-exchange message and return the messages to send in reply.

        Only welcomed members get our keys and are accepted as senders, even if their own keys arrive earlier.

        Args:
            member: the name of the member that sent the message.
            message: the bytes that the other member's `SealedGroup` returned.
            now: the loop's time, in seconds; needed so that replaced keys expire even if no records arrive.
            may_speak: called when the member sends its keys as a sender; returns whether to accept them.

        Raises:
            ProtocolError: the message is malformed or about another group, or the member may only read.
        """
        group, key_message = decode(message)
        if group != self._encoded_name:
            raise ProtocolError("the key message is for another group")
        replies: list[KeyDelivery] = []
        if isinstance(key_message, Key):
            if not may_speak():
                raise ProtocolError("a read-only member sent sender keys")
            key_id = self.receiver.add_key(member, key_message, now)
            replies.append((member, encode(group, Have(key_id))))
            for watcher in self._watchers:
                watcher()
        elif isinstance(key_message, Have):
            self.sender.handle_ack(member, key_message.key_id)
        elif member in self.sender.members:
            self.sender.welcome(member)
        return [*replies, *self.outgoing()]

    def key_request(self) -> bytes:
        """Return a message that asks a member for its keys."""
        return encode(self._encoded_name, Want())

    def outgoing(self) -> list[KeyDelivery]:
        """Pop all queued messages for members, such as the keys of a new epoch."""
        deliveries: list[KeyDelivery] = []
        while (queued := self.sender.next_message()) is not None:
            deliveries.append(queued)
        return deliveries

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call `changed` whenever keys arrive; return a function that unregisters the callback."""
        self._watchers.append(changed)
        return lambda: self._watchers.remove(changed)

    def counts(self) -> GroupCounts:
        """Return the counts of accepted records, and of refused records by reason."""
        return self.receiver.counts()

    # -- Security

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> Mechanism:
        """Always fails, because connections are encrypted by NOISE or CURVE instead.

        Raises:
            OptionError: always.
        """
        self._refuse()

    def _refuse(self) -> NoReturn:
        raise OptionError(
            "security",
            "a sealed group protects multicast (udp, epgm, pgm, tipc groups); use NOISE for connections",
        )

    def __repr__(self) -> str:
        return f"SealedGroup({self.name!r}, members={len(self.members)}, senders={len(self.senders)})"
