"""Puts a file or a folder on many machines, with topics and calls only.

`docs/internals/wire/files.md` describes the protocol and the stored files. The modules are::

    both ends       manifest, wire, calls, block_sets, exclusions, advice; trees, known_hashes, overlap and worker
                    for the disk
    the sender      sending and follow_ups; transfer, with source, finder, destinations, scheduler, wave and bandwidth
    a receiver      inbox and download for the network; store, listing, changes, staging, journal, update
                    and state for the disk

Terms:

- *inbox*: the folder into which a machine receives.
- *manifest, block*: the list of a transfer's entries with their hashes; up to 1 MiB of a file.
- *wave*: the blocks that the sender publishes by multicast.
- *job*: an order to one machine to fetch some blocks from one source.
- *update, journal*: the renames that bring staged changes into a folder; the stored list of those steps.
"""

# ruff: noqa: I001 - one import per module, not per name

from typing import TYPE_CHECKING

from covey.util.lazy_names import lazy_names

if TYPE_CHECKING:
    from .inbox import Arrival as Arrival, FileInbox as FileInbox
    from .wire import Change as Change
else:
    __getattr__, __dir__, __all__ = lazy_names(
        __name__,
        {
            ".inbox": "Arrival FileInbox",
            ".wire": "Change",
        },
    )
