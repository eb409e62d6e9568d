"""Secrets in the operating system's key store, if the `keyring` package is installed."""

from importlib.util import find_spec
from typing import Any

from covey.errors import KeyFileError, OptionError
from covey.util.logs import get_logger

IN_KEY_STORE = "operating system"
"""Placeholder in a key file for a secret that is in the key store."""
_SERVICE = "covey"
_log = get_logger(__name__)


def is_available() -> bool:
    """Whether the `keyring` package is installed. Whether the system has a key store becomes apparent only on use."""
    return find_spec("keyring") is not None


def store_secret(name: str, secret: str) -> None:
    """Put a secret into the store. Raises OptionError if the package or a store is missing, or the store refuses."""
    keyring = _keyring()
    try:
        keyring.set_password(_SERVICE, name, secret)
    except Exception as error:  # Each backend has its own exceptions.
        raise _store_error(error) from None


def fetch_secret(path: str, name: str) -> str:
    """Return the secret of the key file at `path` from the store.

    Raises KeyFileError if it is not there. Raises OptionError if the package or a store is missing, or the store
    refuses.
    """
    keyring = _keyring()
    try:
        secret = keyring.get_password(_SERVICE, name)
    except Exception as error:  # Each backend has its own exceptions.
        raise _store_error(error) from None
    if not isinstance(secret, str):
        raise KeyFileError(
            path,
            "its secret is not in this user's key store; was it created by another user or on another machine?",
        )
    return secret


def delete_secret(name: str) -> None:
    """Delete a secret from the store, if present."""
    keyring = _keyring()
    try:
        keyring.delete_password(_SERVICE, name)
    except Exception as error:  # Each backend has its own exceptions.
        _log.info("cannot delete an old secret from the key store: %s", type(error).__name__)


def _keyring() -> Any:
    if not is_available():
        raise OptionError("keyring", "needs the keyring package: pip install keyring")
    import keyring

    return keyring


def _store_error(error: Exception) -> OptionError:
    # Report only the exception class, because a backend's message may contain secrets.
    kind = type(error).__name__
    return OptionError(
        "keyring", f"the key store refuses ({kind}); unlock it, or protect the key with a passphrase instead"
    )
