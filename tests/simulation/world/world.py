"""The world: builds networks, runs a scenario in virtual time, and cleans up after it."""

import asyncio
import functools
import gc
import inspect
import logging
import os
import random
import traceback
from contextlib import contextmanager
from unittest.mock import patch

from covey.util import unexpected

from .files import simulated_file_threads
from .hashes import hashes_by_number
from .hosts import Host
from .loop import BOOT_TIME, Loop
from .network import Link, Network, Rule
from .routers import Router
from .scheduling import long_time_slices
from .system import simulated_system

_CLEANUP_TIMEOUTS = [0.001 * 2**number for number in range(17)]
"""Seconds after which the remaining tasks are cancelled again. The first ones cut short every wait for a goodbye."""


class World:
    """Hosts and the network between them. The same seed gives the same run, if PYTHONHASHSEED is the same too.

    Attributes:
        backbone: the link between all routers. Hosts on it have public addresses.
        random: the source of all chance in the network.
        errors: what the event loop caught in callbacks and forgotten tasks.
    """

    loop_class = Loop
    network_class = Network
    host_class = Host

    def __init__(self, seed=0):
        self.seed = seed
        self.random = random.Random(f"world {seed}")
        self.loop = self.loop_class(self.random)
        self.network = self.network_class(self.loop, self.random)
        self.backbone = Link("203.0.113", latency=0.01)
        self.backbone.is_backbone = True
        self.hosts = {}
        self.errors = []
        self._link_count = 0
        self.loop.set_exception_handler(lambda _, context: self.errors.append(context))

    @property
    def now(self):
        """Seconds since the world began."""
        return self.loop.now - BOOT_TIME

    @property
    def processes(self):
        return [process for host in self.hosts.values() for process in host.processes]

    def link(self, subnet=None, *, routed=False, firewall=False, nat=None, uplink=None, **properties):
        """Return a new link. It has no router, unless it is `routed` or has a `firewall` or `nat` (see `Router`).

        Args:
            subnet: the first three bytes of its addresses, such as "192.168.1".
            uplink: the router's other link; by default the backbone.
            properties: `latency`, `jitter`, `loss`, `reordering` and `bandwidth`.
        """
        self._link_count += 1
        link = Link(subnet or f"10.0.{self._link_count}", **properties)
        if routed or firewall or nat:
            Router(self, link, uplink or self.backbone, nat="cone" if nat is True else nat, firewall=firewall)
        return link

    def host(self, name, *links, wifi=False):
        """Return a new host with an interface on each link. Its name resolves to its first address."""
        host = self.hosts[name] = self.host_class(self, name)
        for link in links:
            host.add_interface(link, wifi=wifi)
        return host

    # Each rule lasts until its `remove()`, or for a `with` block. Rules do not apply within one host.

    def drop(self, matches):
        """Drop the packets for which `matches(packet, receiving_host)` is true."""
        return Rule(self.network.rules, lambda packet, host: None if matches(packet, host) else 0.0)

    def delay(self, seconds, matches):
        """Delay the packets for which `matches(packet, receiving_host)` is true."""
        return Rule(self.network.rules, lambda packet, host: seconds if matches(packet, host) else 0.0)

    def cut(self, first, second, *, one_way=False, protocol=None):
        """Drop all packets, or those of one protocol, between two hosts or two lists of hosts."""
        first, second = (side if isinstance(side, list | tuple) else [side] for side in (first, second))

        def matches(packet, host):
            if protocol not in (None, packet.protocol):
                return False
            if packet.sender in first and host in second:
                return True
            return not one_way and packet.sender in second and host in first

        return self.drop(matches)

    def capture(self):
        """Return a list to which every packet is added from now on, as a pair of time and packet."""
        packets = []
        self.network.taps.append(lambda packet: packets.append((self.now, packet)))
        return packets

    def run(self, scenario, *, time_limit=86400.0, cleans_up=True):
        """Run `await scenario(world)`, and return its result. A world runs once.

        Only a real process that exits afterwards can do without cleaning up.

        Raises:
            TimeoutError: the scenario has not ended after `time_limit` virtual seconds.
        """

        async def limited():
            async with asyncio.timeout(time_limit):
                return await scenario(self)

        with (
            long_time_slices(),
            _seeded(self.seed),
            _without_collections(),
            _without_chosen_interface(),
            simulated_system(self),
            simulated_file_threads(self.loop),
            hashes_by_number(),
        ):
            try:
                return self.loop.run_until_complete(limited())
            finally:
                self.loop.report_failed_tasks()
                if cleans_up:
                    self._clean_up()

    def _clean_up(self):
        """Cancel all tasks, so that none is finalized during a later test. What they report meanwhile is ignored."""
        errors = self.errors
        self.errors = []
        error_count = unexpected.count()
        log_level = logging.root.manager.disable
        logging.disable()
        self.network.taps.clear()
        self.network.rules[:] = []
        self.drop(lambda *_: True)
        try:
            for process in self.processes:
                process.revive()
            for timeout in _CLEANUP_TIMEOUTS:
                if not (tasks := list(self.loop.tasks)):
                    break
                for task in tasks:
                    task.cancel()
                self.loop.run_until_complete(asyncio.wait(tasks, timeout=timeout))
            for transport in list(self.loop._transports.values()):
                transport.abort()  # An open one would warn during a later test.
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        finally:
            self.loop.close()
            logging.disable(log_level)
            self.errors = errors
            unexpected._error_count = error_count
            self.loop.set_exception_handler(lambda *_: None)


@contextmanager
def _seeded(seed):
    state = random.getstate()
    random.seed(seed)
    try:
        yield
    finally:
        random.setstate(state)


@contextmanager
def _without_collections():
    was_collecting = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_collecting:
            gc.enable()


def _describe_crash(context):
    """Describe what the event loop has caught. It is often the cause of a failure that shows much later."""
    lines = traceback.format_exception(context["exception"]) if "exception" in context else []
    return f"\nEarlier in the simulation: {context['message']}\n{''.join(lines)}"


def simulated(test=None, *, seed=0, time_limit=86400.0):
    """Turn `async def test(world, ...)` into a plain test that runs in a new world.

    The other parameters are fixtures or parameters as usual; one named `seed` also seeds the world. The test fails if
    a callback or a forgotten task raises an exception. If it fails anyway, the failure shows those exceptions too.
    """
    if test is None:
        return functools.partial(simulated, seed=seed, time_limit=time_limit)

    @_without_collections()  # One collection then frees the world. An earlier one would only traverse it.
    def run(**arguments):
        world = World(arguments.get("seed", seed))
        try:
            world.run(functools.partial(test, **arguments), time_limit=time_limit)
        except BaseException as failure:  # pytest's own failures are no `Exception`.
            for context in world.errors:
                failure.add_note(_describe_crash(context))
            raise
        for context in world.errors:
            raise AssertionError(context["message"]) from context.get("exception")

    functools.update_wrapper(run, test)
    del run.__wrapped__  # pytest would take the test for a coroutine function.
    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    return run


@contextmanager
def _without_chosen_interface():
    """Ignore `COVEY_INTERFACE`, which names an interface of the real machine."""
    with patch.dict(os.environ):
        os.environ.pop("COVEY_INTERFACE", None)
        yield
