"""Forwards to `storage/keeper.py`. Programs should import `Keeper` from `covey.mesh`."""

from .storage.keeper import Keeper

__all__ = ["Keeper"]
