"""The token that opens the status page and its endpoints. It is kept in a file, so that it survives restarts."""

import os
import re
import secrets
from collections.abc import Callable
from contextlib import suppress

from aiohttp import web

from covey.errors import KeyFileError
from covey.security.key_file import read_key_file, write_key_file
from covey.system.entries import make_folders
from covey.system.file_names import file_name
from covey.system.file_watch import FileWatch
from covey.system.own_folders import STATE_VARIABLE, state_path
from covey.system.threads import to_thread
from covey.util.logs import get_logger

_log = get_logger(__name__)
_POLL_INTERVAL = 1.0
"""Seconds between checks of the file."""
_FORMAT = re.compile(r"[A-Za-z0-9._~+/=-]{16,256}")
"""What a bearer token may contain (RFC 6750), at a length that cannot be guessed."""
_DENIED = (
    "This needs the agent's token. The agent names its file at the start of its log."
    " Add ?token=TOKEN to the URL, or send the header 'Authorization: Bearer TOKEN'.\n"
)


def default_token_file(mesh: str) -> str:
    """Return the file in the state folder that holds the token for a mesh."""
    return state_path("page-tokens", file_name(mesh))


class PageToken:
    """Reads the token from a file, which is created if it is missing. This blocks.

    Attributes:
        text: the token; empty while its file is unusable, which locks everybody out.

    Raises:
        KeyFileError: the file is invalid or unsafe, or cannot be created.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self._problem = ""
        self.text = self._load()

    def is_sent_with(self, request: web.Request) -> bool:
        """Whether a request has the current token, in its query or as a bearer token."""
        scheme, _, bearer = request.headers.get("Authorization", "").rpartition(" ")
        # The service discovery of Prometheus 2.42 omits the scheme.
        is_bearer = scheme.strip().lower() in ("bearer", "")
        # A proxy may add a bearer token of its own, so the token in the URL counts too.
        return (is_bearer and self._matches(bearer)) or self._matches(request.query.get("token", ""))

    def _matches(self, sent: str) -> bool:
        return bool(self.text) and sent.isascii() and secrets.compare_digest(sent, self.text)

    def require(self, request: web.Request) -> None:
        """Raise HTTPUnauthorized unless a request has the current token."""
        if not self.is_sent_with(request):
            raise web.HTTPUnauthorized(text=_DENIED, headers={"WWW-Authenticate": 'Bearer realm="covey"'})

    async def follow(self, on_replaced: Callable[[], None]) -> None:
        """Apply changes of the file, until cancelled."""
        with FileWatch([self.path], _POLL_INTERVAL) as watch:
            while True:
                await watch.wait()
                former = self.text
                await self._reload()
                if not self.text:
                    watch.report_again()
                elif self.text != former:
                    on_replaced()

    async def _reload(self) -> None:
        try:
            self.text = await to_thread(self._load)
        except KeyFileError as error:
            # The file may have been changed to lock somebody out, so the former token must not stay valid.
            self.text = ""
            if str(error) != self._problem:
                _log.warning("the status page refuses all requests: %s", error)
            self._problem = str(error)
        else:
            self._problem = ""

    def _load(self) -> str:
        if not os.path.exists(self.path):
            self._create()
        text = read_key_file(self.path, secret=True).strip()
        if not _FORMAT.fullmatch(text):
            reason = "a token is one word of 16 to 256 letters and digits"
            raise KeyFileError(self.path, reason, "delete the file to get a new one")
        return text

    def _create(self) -> None:
        with suppress(OSError):  # Writing the file reports it.
            make_folders(os.path.dirname(os.path.abspath(self.path)))
        try:
            write_key_file(self.path, f"{secrets.token_hex(16)}\n", secret=True, overwrite=False)
        except KeyFileError as error:
            if os.path.exists(self.path):
                return  # Another agent has just created it.
            advice = f"give --token-file, or set {STATE_VARIABLE} to a writable folder"
            raise KeyFileError(self.path, f"cannot store the page's token: {error.reason}", advice) from None
