"""A model of mDNS, which the simulator lacks. It is a little faster than the real one."""

import asyncio

from covey.discovery.sighting import Sighting
from tests.simulation.world.loop import PROCESS

_STEPS = ((0.1, "ask"), (0.8, "announce"), (0.2, "ask"), (0.8, "announce"), (1.2, "ask"))
"""The seconds before each step of a source. It answers questions from its first announcement on."""


class MdnsModel:
    """Replaces `MdnsSource`. Its records pass firewalls, but need a running event loop and a cable at both ends.

    Args:
        sources: the running sources of the world.
    """

    def __init__(self, sources, announcement, sink, **_):
        self._sources = sources
        self._announcement = announcement
        self._sink = sink
        self._process = PROCESS.get()
        self._is_registered = False

    async def __aenter__(self):
        self._sources.append(self)
        self._task = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, *_):
        self._sources.remove(self)
        self._task.cancel()

    def reread(self):
        """Do nothing, because the model's records are not sealed."""

    async def reseal(self):
        """Do nothing, for the same reason."""

    async def _run(self):
        for pause, step in _STEPS:
            await asyncio.sleep(pause)
            self._is_registered |= step == "announce"
            for other in [*self._sources]:
                if step == "ask":
                    other._tell(self)
                else:
                    self._tell(other)

    @property
    def _is_online(self):
        return self._process.is_running and self._process.host.interface.is_plugged

    def _tell(self, other):
        if self is other or not (self._is_registered and self._is_online and other._is_online):
            return
        own = self._announcement
        sighting = Sighting(
            own.uuid, "mdns", f"tcp://{self._process.host.address}:{own.port}", own.public_key
        )
        other._process.call(asyncio.get_running_loop().call_soon, other._sink, sighting)
