"""Security mode for a mesh with a shared secret: NOISE between its nodes.

Each process has a fresh key pair. NOISE runs XXpsk3 with a key derived from (secret, mesh), so its handshake succeeds
between members only, and an outsider who connects does not even see the server's public key. Meshes with a different
secret or name have a different key.

Members are not protected from each other: every program that has the secret can impersonate any of them.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from covey.util.marks import built_in

from .curve.keys import CurveKeys
from .mechanism import AuthenticationReply, AuthenticationRequest, MechanismState
from .noise.security import NoiseClient, NoiseServer
from .secret import Secret
from .z85 import encode_z85

if TYPE_CHECKING:
    from .mechanism import Authenticator
    from .noise.mechanism import NoiseClientMechanism


@built_in
class MeshTrust:
    """Decides which peers are members, and builds the `security=` of a member's sockets.

    `secret` is shared by the members. `keys` belong to this process; by default, a new pair is generated.
    """

    def __init__(self, secret: Secret, mesh: str, keys: CurveKeys | None = None) -> None:
        self.keys = keys if keys is not None else CurveKeys.generate()
        self._secret = secret
        self._mesh = mesh
        self._psks: tuple[tuple[Secret, ...], list[bytes]] = (), []

    def psks(self) -> list[bytes]:
        """Return the pre-shared keys of the secrets in use; members connect with the first."""
        used = self._secret.in_use
        if self._psks[0] is not used:
            self._psks = used, [secret.derive("noise psk", self._mesh) for secret in used]
        return self._psks[1]

    def _noise_server(self, authenticator: Authenticator) -> NoiseServer:
        return NoiseServer(self.keys, authenticator, psk=self.psks()[0], psks=self.psks)

    def client_security(self, server_key: bytes) -> NoiseClient:
        """Return the security settings for a socket that connects to the member with `server_key` (32 bytes).

        Raises:
            OptionError: `server_key` is not an X25519 public key.
        """
        return MeshClient(self.keys, server_key, self.psks)

    def __call__(self, request: AuthenticationRequest, /) -> AuthenticationReply:
        """Accept a client: NOISE has proved that it has the secret."""
        return AuthenticationReply(200, "OK", user_id=encode_z85(request.credentials[0]))

    def __repr__(self) -> str:
        return f"MeshTrust({self.keys!r})"


class MeshClient(NoiseClient):
    """Connects with the current secret; after a failed handshake, the next connection tries the other one."""

    __slots__ = ("_last", "_psks", "_tries")

    def __init__(self, keys: CurveKeys, server_key: bytes, psks: Callable[[], Sequence[bytes]]) -> None:
        super().__init__(keys, server_key, psk=psks()[0])
        self._psks = psks
        self._tries = 0
        self._last: NoiseClientMechanism | None = None

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> NoiseClientMechanism:
        """Return a new mechanism that will send `metadata`, sealed."""
        psks = self._psks()
        if self._last is not None and self._last.state is not MechanismState.READY:
            self._tries += 1
        psk = psks[self._tries % len(psks)]
        if psk != self._plan.psk:
            self._plan = replace(self._plan, psk=psk)
        self._last = super().new_mechanism(metadata)
        return self._last
