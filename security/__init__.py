"""Authentication and encryption: mechanisms, keys, secrets. Works on bytes and imports no transport."""

# ruff: noqa: I001 - one import per module, not per name

from typing import TYPE_CHECKING

from covey.util.lazy_names import lazy_names

if TYPE_CHECKING:
    from .mechanism import (
        AuthenticationReply as AuthenticationReply,
        AuthenticationRequest as AuthenticationRequest,
    )
    from .passphrase import WrongPassphrase as WrongPassphrase
    from .trust.certificate import Certificate as Certificate
    from .trust.permissions import Permissions as Permissions
else:
    __getattr__, __dir__, __all__ = lazy_names(
        __name__,
        {
            ".mechanism": "AuthenticationReply AuthenticationRequest",
            ".passphrase": "WrongPassphrase",
            ".trust.certificate": "Certificate",
            ".trust.permissions": "Permissions",
        },
    )
