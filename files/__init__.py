"""Puts a file or a folder on many machines, with topics and calls only.

`docs/internals/wire/files.md` describes the protocol and the stored files. The modules are::

    both ends       manifest, wire, calls, block_sets; trees and worker for the disk
    the sender      sending, with source, roster, scheduler and wave
    a receiver      inbox and download for the network; store, changes, staging, swap and state for the disk
"""
