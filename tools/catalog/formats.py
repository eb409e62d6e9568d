"""Instances as JSON, as targets for Prometheus and as an inventory for Ansible."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence

from covey.mesh.catalog.instance import Instance

_ANSIBLE_GROUP = "covey"
_ANSIBLE_RESERVED = frozenset({"localhost", "all", "ungrouped", _ANSIBLE_GROUP})
"""Names that mean something else in a playbook, which a machine must not take over."""


def instance_fields(instance: Instance) -> dict[str, object]:
    """Return an instance as JSON fields."""
    return {
        "name": instance.name,
        "machine": instance.machine,
        "address": instance.address,
        "port": instance.port,
        "state": instance.state,
        "tags": list(instance.tags),
        "node": str(instance.node),
    }


def prometheus_targets(instances: Iterable[Instance]) -> list[dict[str, object]]:
    """Return the response for `http_sd_configs`. Tags are meta labels, so a new tag does not start a new series."""
    return [{"targets": [str(instance)], "labels": _labels(instance)} for instance in instances]


def _labels(instance: Instance) -> dict[str, str]:
    pairs = (tag.partition("=") for tag in instance.tags)
    return {
        "machine": instance.machine,
        "__meta_covey_name": instance.name,
        "__meta_covey_state": instance.state,
        **{f"__meta_covey_tag_{_identifier(key)}": value or "true" for key, _, value in pairs},
    }


def ansible_inventory(instances: Sequence[Instance]) -> dict[str, object]:
    """Return the output of an inventory script, with a group for each tag.

    Ansible evaluates templates in variables and ranges in host names, so no string from a peer is passed on unchanged.
    """
    names = Counter(
        machine for machine, _ in {(instance.machine, instance.address) for instance in instances}
    )
    hosts: dict[str, dict[str, str]] = {}
    groups: dict[str, set[str]] = {_ANSIBLE_GROUP: set()}
    for instance in instances:
        # A name that several machines claim belongs to none of them. Ansible reads a number as an address.
        is_usable = names[instance.machine] == 1 and instance.machine not in _ANSIBLE_RESERVED
        host = instance.machine if is_usable and not instance.machine.isdecimal() else instance.address
        hosts[host] = {"ansible_host": instance.address}
        for group in (_ANSIBLE_GROUP, *(f"tag_{_identifier(tag)}" for tag in instance.tags)):
            groups.setdefault(group, set()).add(host)
    return {"_meta": {"hostvars": hosts}} | {name: {"hosts": sorted(groups[name])} for name in sorted(groups)}


def _identifier(text: str) -> str:
    return re.sub(r"\W", "_", text, flags=re.ASCII)
