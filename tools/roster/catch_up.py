"""Meets the running members before a command hands out, changes or tests a listed secret.

The files lack a removal that happened while this account ran nothing, or that only read-only services have followed.
"""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import click

from covey.errors import CoveyError
from covey.security.secret import Secret
from covey.tools.options import default_name
from covey.tools.output import write_notice
from covey.tools.signals import run_interruptible
from covey.util import timeouts
from covey.util.logs import get_logger

_WAIT = timeouts.Default(1.0)
"""Seconds to look for members. The search goes on for as long as they keep answering."""


def caught_up(secret: Secret, **settings: Any) -> Secret:
    """Run `catch_up` in a command that has no event loop yet."""

    async def run() -> int:
        nonlocal secret
        secret = await catch_up(secret, **settings)
        return 0

    if _is_listed(secret) and (status := run_interruptible(run)):
        raise SystemExit(status)
    return secret


async def catch_up(secret: Secret, **settings: Any) -> Secret:
    """Return the current form of a secret, and store what the running members know. Without them, the files decide.

    Args:
        settings: arguments for `Node`, except the credentials.
    """
    if not _is_listed(secret):
        return secret
    from covey.mesh.node import Node

    from .survey import take_survey

    settings.setdefault("name", default_name(click.get_current_context()))
    try:
        # A seed's port belongs to the agent that runs on this machine.
        settings.update(trust=await asyncio.to_thread(Secret.load, secret.path), gossip_bind=None)
        with _without_warnings():
            async with Node(**settings) as node:
                with suppress(CoveyError):  # The files then say that this machine was removed.
                    await take_survey(node, _WAIT)
    except (CoveyError, OSError) as error:
        write_notice(f"the members were not asked whether the secret has changed: {error}")
    current = await asyncio.to_thread(Secret.load, secret.path)
    current.source = secret.source
    return current


def _is_listed(secret: Secret) -> bool:
    return secret.member is not None and secret.member.is_member


@contextmanager
def _without_warnings() -> Iterator[None]:
    """Hide the warnings of a node that the user has not asked for, except with --verbose."""
    logger = get_logger("covey")
    level = logger.level
    if logger.getEffectiveLevel() == logging.WARNING:
        logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(level)
