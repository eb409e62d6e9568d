"""One port for members (NOISE) and guests (CURVE): the client's greeting selects the mechanism.

The server waits for the mechanism in the client's greeting, and then replies with the same one. It offers CURVE only
while there are guests, so that an attacker on the network cannot downgrade members to it.
"""

import copy
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, NoReturn, cast

from covey.errors import HandshakeFailed
from covey.util.marks import built_in

from .mechanism import Authenticator, Mechanism, MechanismState, Security


class MechanismChoice(Mechanism):
    """Stands in for the real mechanism until the peer's greeting selects one of `names`.

    `choose` returns the mechanism for the name in the peer's greeting, or None if it is not offered.
    """

    name: ClassVar[str] = ""

    def __init__(self, names: tuple[str, ...], choose: Callable[[str], Mechanism | None]) -> None:
        self.state = MechanismState.EXCHANGING
        self.peer_metadata = {}
        self.user_id = ""
        self.authentication_request = None
        self._names = names
        self._choose = choose

    @property
    def names(self) -> tuple[str, ...]:
        """The mechanisms that our greeting may name."""
        return self._names

    def for_peer(self, name: str) -> Mechanism | None:
        """Return a new mechanism of that name, or None if it is not offered (yet)."""
        return self._choose(name)

    def next_command(self) -> None:
        """Return None, because no command is sent until a mechanism is chosen."""
        return

    def receive_command(self, body: bytes) -> NoReturn:
        """Raise HandshakeFailed: the peer must not send a command before its greeting."""
        raise HandshakeFailed("the peer sent a command before its greeting")


@built_in
class ServerChoice:
    """Accepts clients over either of two mechanisms, whichever the client chooses.

    The second is offered only while `offers_second` returns true. Both use the same authenticator.
    """

    as_server = True

    def __init__(
        self, first: Security, second: Security, *, offers_second: Callable[[], bool] = lambda: True
    ) -> None:
        self._servers = (first, second)
        self._offers_second = offers_second

    @property
    def mechanism(self) -> str:
        """The name of the first mechanism."""
        return self._servers[0].mechanism

    @property
    def authenticator(self) -> Authenticator | None:
        """The authenticator of both mechanisms."""
        return self._servers[0].authenticator

    @authenticator.setter
    def authenticator(self, authenticator: Authenticator | None) -> None:
        """Replace both servers with copies that use a different authenticator."""
        first = copy.copy(self._servers[0])
        second = copy.copy(self._servers[1])
        for server in (first, second):
            cast("Any", server).authenticator = authenticator
        self._servers = (first, second)

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> MechanismChoice:
        """Return a placeholder that is replaced once the client's greeting names a mechanism."""
        offered = self._servers if self._offers_second() else self._servers[:1]
        by_name = {server.mechanism: server for server in offered}

        def choose(name: str) -> Mechanism | None:
            found = by_name.get(name)
            return None if found is None else found.new_mechanism(metadata)

        return MechanismChoice(tuple(by_name), choose)

    def __repr__(self) -> str:
        return f"ServerChoice({', '.join(map(repr, self._servers))})"
