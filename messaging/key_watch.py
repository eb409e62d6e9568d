"""Disconnects the peers whose keys have been removed from a `CertificateDirectory`."""

from collections.abc import Callable

from covey.system.file_watch import FileWatch
from covey.transports.authentication import Spawner

from .authenticators import CertificateDirectory
from .pipe import Pipe

_INTERVAL = 1.0
"""Seconds between looks at a directory, and for which a change must last. A tool may be rewriting a file, and a client
that is refused when it reconnects may give up for good."""
_REASON = "its key was removed"


class KeyWatch:
    """Watches the directories for as long as a socket has peers that they have admitted."""

    def __init__(self, spawn: Spawner, disconnect: Callable[[Pipe, str], None]) -> None:
        self._spawn = spawn
        self._disconnect = disconnect
        self._admitted: dict[CertificateDirectory, list[Pipe]] = {}

    def add(self, pipe: Pipe, authenticator: object) -> None:
        """Watch the key of a peer whose handshake is complete, if a directory has admitted it."""
        if not isinstance(authenticator, CertificateDirectory) or not authenticator._lists(_user_id(pipe)):
            return
        if authenticator not in self._admitted:
            self._spawn(self._follow(authenticator), "the certificate directory")
        others = [other for other in self._connected(authenticator) if other is not pipe]
        self._admitted[authenticator] = [*others, pipe]

    def _connected(self, directory: CertificateDirectory) -> list[Pipe]:
        return [pipe for pipe in self._admitted.get(directory, ()) if pipe.link is not None]

    async def _follow(self, directory: CertificateDirectory) -> None:
        def has_peers() -> bool:
            return bool(self._connected(directory))

        try:
            with FileWatch(
                [str(directory._path)], _INTERVAL, settle_time=_INTERVAL, state=has_peers
            ) as watch:
                await watch.wait()
                watch.report_again()  # The first report does not wait for a file that is being written.
                while has_peers():
                    await watch.wait()
                    if await directory._reload():
                        self._disconnect_unlisted(directory)
                    else:
                        watch.report_again()
        finally:
            del self._admitted[directory]

    def _disconnect_unlisted(self, directory: CertificateDirectory) -> None:
        for pipe in self._connected(directory):
            if not directory._lists(_user_id(pipe)):
                self._disconnect(pipe, _REASON)


def _user_id(pipe: Pipe) -> str:
    return "" if pipe.properties is None else pipe.properties.user_id
