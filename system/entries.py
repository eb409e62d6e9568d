"""Opens and creates files in folders that another user may control, as root does under sudo.

That user can replace any part of a path with a link at any moment. So a path is resolved one name at a time, and
everything else is done relative to the open folder. Another user's link is followed only to that user's own files.
"""

import errno
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from covey.util.values import Value

from .accounts import invoking_uid, is_in_group, own_uid, user_name

NO_FOLLOW: Final[int] = getattr(os, "O_NOFOLLOW", 0)
_FOLDER: Final[int] = getattr(os, "O_DIRECTORY", 0) | NO_FOLLOW
_SEARCH: Final[int] = getattr(os, "O_PATH", getattr(os, "O_SEARCH", os.O_RDONLY))
"""Opens a folder that may be entered but not listed."""
_MAX_LINKS: Final = 40
"""Linux follows this many symbolic links in one path, and takes more for a loop."""


class FolderEntry(Value):
    """A name in an open folder. It need not exist."""

    folder: int | None
    """The folder's descriptor; None on Windows, where `name` is the whole path."""
    name: str

    def status(self) -> os.stat_result | None:
        """Return the status of the entry, or None if it does not exist."""
        try:
            return os.stat(self.name, dir_fd=self.folder, follow_symlinks=False)
        except FileNotFoundError:
            return None

    def folder_status(self) -> os.stat_result:
        """Return the status of the folder."""
        return os.stat(os.path.dirname(self.name) if self.folder is None else self.folder)

    def open(self, flags: int, mode: int = 0o600) -> int:
        """Open the entry unless it is a link, and return its descriptor."""
        return os.open(self.name, flags | NO_FOLLOW, mode, dir_fd=self.folder)

    def sibling(self, name: str) -> FolderEntry:
        """Return another entry of the same folder."""
        return FolderEntry(self.folder, os.path.join(os.path.dirname(self.name), name))

    def give_to_invoking_user(self, descriptor: int) -> None:
        """Give a file that root has just created to the user behind sudo, if the folder is that user's."""
        if sys.platform != "win32" and own_uid() == 0:
            folder = self.folder_status()
            if folder.st_uid == invoking_uid():
                with suppress(OSError):  # Not every file system has owners.
                    os.fchown(descriptor, folder.st_uid, folder.st_gid)


@contextmanager
def resolved(path: str, *, follow: bool = True, for_reading: bool = False) -> Iterator[FolderEntry]:
    """Yield the entry that a path leads to.

    Args:
        path: the path; its folder must exist.
        follow: whether to follow a link at the end of the path.
        for_reading: whether another user's link may also lead to a file that this user can read.

    Raises:
        OSError: the path cannot be resolved, or another user's link leads to a file that is not that user's.
    """
    if sys.platform == "win32":
        yield FolderEntry(None, os.path.realpath(path) if follow else os.path.abspath(path))
        return
    entry, link_owners = _walk(path, follow=follow)
    assert entry.folder is not None
    try:
        for owner in link_owners - {0, own_uid()}:
            if not _is_accessible_to(owner, entry, for_reading=for_reading):
                reason = f"a link of user {user_name(owner)} leads to a file of another user"
                raise PermissionError(errno.EACCES, reason)
        yield entry
    finally:
        os.close(entry.folder)


def _walk(path: str, *, follow: bool) -> tuple[FolderEntry, set[int]]:
    """Return the entry at the end of a path, and the owners of the links on the way. The caller closes the folder."""
    names = _names(path)
    owners = list[int]()
    folder = os.open("/" if os.path.isabs(path) else ".", _SEARCH | _FOLDER)
    try:
        while True:
            name = names.pop()
            status = FolderEntry(folder, name).status() if names or follow else None
            if status is not None and stat.S_ISLNK(status.st_mode):
                if len(owners) > 2 * _MAX_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
                target = os.readlink(name, dir_fd=folder)
                # The folder's owner may have swapped the link since its status was read.
                holder = os.fstat(folder).st_uid
                owners += [status.st_uid, holder if holder == invoking_uid() else 0]
                names += _names(target)
                name = "/" if os.path.isabs(target) else "."
            elif not names:
                return FolderEntry(folder, name), set(owners)
            previous = folder
            folder = os.open(name, _SEARCH | _FOLDER, dir_fd=previous)
            os.close(previous)
    except BaseException:
        os.close(folder)
        raise


def _names(path: str) -> list[str]:
    """Return the names in a path, the first one last."""
    return [name for name in reversed(path.split("/")) if name] or ["."]


def _is_accessible_to(user: int, entry: FolderEntry, *, for_reading: bool) -> bool:
    status = entry.status()
    folder = entry.folder_status()
    owns_entry = status is not None and user == status.st_uid
    if owns_entry or user == folder.st_uid:
        return True
    if status is None or not for_reading:
        return for_reading
    return _grants(folder, user, stat.S_IXOTH) and _grants(status, user, stat.S_IROTH)


def _grants(status: os.stat_result, user: int, permission: int) -> bool:
    """Whether a user who is not the owner has a permission, which is given as its bit for others."""
    if is_in_group(user, status.st_gid):
        permission <<= 3  # This is the same permission for the group.
    return bool(status.st_mode & permission)


def open_for_reading(path: str, flags: int) -> int:
    """Like `os.open`, but the user behind sudo cannot make root read a file that is hidden from that user."""
    # Links in /dev and /proc lead to pipes and open files, which have no path.
    if own_uid() != 0 or invoking_uid() is None or os.path.abspath(path).startswith(("/dev/", "/proc/")):
        return os.open(path, flags)
    with resolved(path, for_reading=True) as entry:
        return entry.open(flags)


def make_folders(path: str, mode: int = 0o700) -> None:
    """Like `os.makedirs`, but what root creates in a folder of the user behind sudo belongs to that user."""
    if os.path.isdir(path):
        return
    parent = os.path.dirname(os.path.abspath(path))
    if parent != os.path.abspath(path):
        make_folders(parent, 0o755)
    with resolved(path, follow=False) as entry:
        try:
            os.mkdir(entry.name, mode, dir_fd=entry.folder)
        except FileExistsError:
            if os.path.isdir(path):
                return
            raise
        if entry.folder is not None:
            descriptor = entry.open(os.O_RDONLY | _FOLDER)
            try:
                if not os.listdir(descriptor):  # Otherwise the user has swapped it for another folder.
                    entry.give_to_invoking_user(descriptor)
            finally:
                os.close(descriptor)
