"""The security mode of a node that has no credentials, until it is entered and reads the account's own secret."""

import os
from typing import NoReturn
from uuid import UUID

from covey.errors import StateError

from ..trust_mode import Trust


class UnreadSecret(Trust):
    """A placeholder with only the node's keys, on which its id depends. A `SecretTrust` with them replaces it."""

    def __init__(self) -> None:
        from covey.security.curve.keys import CurveKeys

        super().__init__()
        self.keys = CurveKeys.generate()

    def new_id(self) -> UUID:
        """Return a uuid that belongs to the node's keys."""
        from covey.security.trust.node_ids import make_id
        from covey.security.trust.signing import Signer

        return make_id(Signer.of_member(self.keys).public_bytes, os.urandom(9))

    def _refuse(self, *_arguments: object, **_options: object) -> NoReturn:
        raise StateError("the node has no secret until it is entered")

    server_security = client_security = _refuse
    announcements = announcer = beacons = requests = records = tipc_names = _refuse
