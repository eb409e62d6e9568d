"""NOISE between members with long-term keys: XXpsk3, in which each end checks the other's key and metadata.

Only members have the pre-shared key, so an outsider who connects does not even see a public key. The key alone does not
confer membership, which requires an accepted key, and a certificate if there is an authority.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, TypeAlias

from msgspec.structs import replace

from covey.util.marks import built_in

from ..curve.keys import CurveKeys
from ..mechanism import Authenticator
from ..noise.security import NoiseClient, NoiseServer

if TYPE_CHECKING:
    from ..noise.mechanism import NoiseClientMechanism, NoiseServerMechanism, Verdict

CERTIFICATE_PROPERTY = "X-Covey-Certificate"
"""Metadata property with the sender's certificate, encrypted like all NOISE metadata."""

Properties: TypeAlias = Callable[[], Mapping[str, bytes]]
"""Returns our current extra metadata, such as our certificate."""


@built_in
class KeyNoiseServer(NoiseServer):
    """Accepts members that have the `psk`, and sends them the properties that `own_properties` returns."""

    def __init__(
        self, keys: CurveKeys, authenticator: Authenticator, psk: bytes, own_properties: Properties
    ) -> None:
        super().__init__(keys, authenticator, psk=psk)
        self._own_properties = own_properties

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> NoiseServerMechanism:
        """Return a new mechanism that will send `metadata` and our properties, sealed, to accepted clients."""
        return super().new_mechanism({**metadata, **self._own_properties()})


class KeyNoiseClient(NoiseClient):
    """Connects to a member and sends it `own_properties()`; `verdict` accepts or rejects the server."""

    def __init__(
        self, keys: CurveKeys, server_key: bytes, psk: bytes, verdict: Verdict, own_properties: Properties
    ) -> None:
        super().__init__(keys, server_key, psk=psk)
        self._plan = replace(self._plan, verdict=verdict)
        self._own_properties = own_properties

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> NoiseClientMechanism:
        """Return a new mechanism that will send `metadata` and our properties, sealed."""
        return super().new_mechanism({**metadata, **self._own_properties()})
