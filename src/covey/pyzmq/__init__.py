"""covey as a backend of pyzmq: programs written for pyzmq use covey's sockets instead of libzmq.

Set `PYZMQ_BACKEND=covey.pyzmq`, or call `covey.pyzmq.install()` before the first `import zmq`. pyzmq imports the names
below from here, and builds everything else on them.
"""

from __future__ import annotations

import os
import select
import sys
from typing import TYPE_CHECKING

from covey.util.lazy_names import lazy_names

if TYPE_CHECKING:
    from .context import Context as Context
    from .devices import device as device
    from .devices import monitored_queue as monitored_queue
    from .devices import proxy as proxy
    from .devices import proxy_steerable as proxy_steerable
    from .errors import strerror as strerror
    from .errors import zmq_errno as zmq_errno
    from .frame import Frame as Frame
    from .frame import Message as Message
    from .library import IPC_PATH_MAX_LEN as IPC_PATH_MAX_LEN
    from .library import PYZMQ_DRAFT_API as PYZMQ_DRAFT_API
    from .library import curve_keypair as curve_keypair
    from .library import curve_public as curve_public
    from .library import has as has
    from .library import zmq_version_info as zmq_version_info
    from .poll import zmq_poll as zmq_poll
    from .socket import Socket as Socket

if not hasattr(select, "poll"):
    raise ImportError(
        "covey.pyzmq does not work on Windows: use pyzmq with its bundled libzmq, or covey.blocking"
    )

__getattr__, __dir__, _names = lazy_names(
    __name__,
    {
        ".context": "Context",
        ".devices": "device monitored_queue proxy proxy_steerable",
        ".errors": "strerror zmq_errno",
        ".frame": "Frame Message",
        ".library": "IPC_PATH_MAX_LEN PYZMQ_DRAFT_API curve_keypair curve_public has zmq_version_info",
        ".poll": "zmq_poll",
        ".socket": "Socket",
    },
)
__all__ = [*_names, "install"]

mesh_node: object = None
"""The node for `mesh://` endpoints; None for the one that the environment configures."""


def install(node: object = None) -> None:
    """Make pyzmq use covey in this process and its child processes.

    Args:
        node: the `covey.blocking.Node` whose mesh resolves `mesh://` endpoints; None for the mesh configured in the
            environment, as for the `covey` command.

    Raises:
        RuntimeError: pyzmq has been imported with another backend.
    """
    if "zmq" in sys.modules and os.environ.get("PYZMQ_BACKEND") != __name__:
        raise RuntimeError("call covey.pyzmq.install() before the first `import zmq`")
    os.environ["PYZMQ_BACKEND"] = __name__
    globals()["mesh_node"] = node
