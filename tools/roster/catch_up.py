"""Meets the running members before a command hands out, changes or tests a listed secret.

The files lack a removal that happened while this account ran nothing, or that only read-only services have followed.
"""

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

_WAIT = timeouts.Default(1.0)
"""Seconds to look for members. The search goes on for as long as they keep answering."""


def caught_up(secret: Secret, **settings: Any) -> Secret:
    """Return the current form of a secret, and store what the running members know. Without them, the files decide.

    Args:
        settings: arguments for `Node`, except the credentials.
    """
    if secret.member is None or not secret.member.is_member:
        return secret
    from covey.mesh.node import Node

    from .survey import take_survey

    settings.setdefault("name", default_name(click.get_current_context()))

    async def meet() -> int:
        # A seed's port belongs to the agent that runs on this machine.
        settings.update(trust=Secret.load(secret.path), gossip_bind=None)
        async with Node(**settings) as node:
            with suppress(CoveyError):  # The files then say that this machine was removed.
                await take_survey(node, _WAIT)
        return 0

    try:
        with _without_warnings():
            if status := run_interruptible(meet):
                raise SystemExit(status)
    except (CoveyError, OSError) as error:
        write_notice(f"the members were not asked whether the secret has changed: {error}")
    current = Secret.load(secret.path)
    current.source = secret.source
    return current


@contextmanager
def _without_warnings() -> Iterator[None]:
    """Hide the warnings of a node that the user has not asked for, except with --verbose."""
    logger = logging.getLogger("covey")
    level = logger.level
    if logger.getEffectiveLevel() == logging.WARNING:
        logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(level)
