"""Instances as JSON, as targets for Prometheus and as an inventory for Ansible."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from covey.mesh.catalog.instance import Instance
from covey.mesh.names import distinct_names, with_checksum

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
        "addresses": list(instance.addresses),
        "reason": instance.reason,
        **({"timed_out": True} if instance.timed_out else {}),
    }


def prometheus_targets(instances: Iterable[Instance]) -> list[dict[str, object]]:
    """Return the response for `http_sd_configs`. Tags are meta labels, so a new tag does not start a new series."""
    # The address of a hidden port may belong to another machine here, and one in maintenance must raise no alert.
    visible = [instance for instance in instances if instance.state not in ("hidden", "maintenance")]
    keys = (tag.partition("=")[0] for instance in visible for tag in instance.tags)
    names = distinct_names(keys, _label_name, "_")
    return [{"targets": [str(instance)], "labels": _labels(instance, names)} for instance in visible]


def _labels(instance: Instance, names: Mapping[str, str]) -> dict[str, str]:
    values: dict[str, list[str]] = {}
    for tag in instance.tags:
        key, _, value = tag.partition("=")
        values.setdefault(names[key], []).append(value or "true")
    return {
        "machine": instance.machine,
        "__meta_covey_name": instance.name,
        "__meta_covey_state": instance.state,
        "__meta_covey_tags": "".join(f",{tag.replace(',', '%2C')}" for tag in instance.tags) + ",",
        **{f"__meta_covey_tag_{name}": ",".join(found) for name, found in values.items()},
    }


def ansible_inventory(instances: Sequence[Instance]) -> dict[str, object]:
    """Return the output of an inventory script, with a group for each tag.

    Ansible evaluates templates in variables and ranges in host names, so no string from a peer is passed on unchanged.
    """
    instances = [instance for instance in instances if instance.state != "hidden"]
    names = Counter(machine for machine, _ in {(entry.machine, entry.address) for entry in instances})
    tag_groups = ansible_groups(instances)
    hosts: dict[str, dict[str, str]] = {}
    groups: dict[str, set[str]] = {_ANSIBLE_GROUP: set()}
    for instance in instances:
        # A name that several machines claim belongs to none of them. Ansible reads a number as an address.
        is_usable = names[instance.machine] == 1 and instance.machine not in _ANSIBLE_RESERVED
        host = instance.machine if is_usable and not instance.machine.isdecimal() else instance.address
        hosts[host] = {"ansible_host": instance.address}
        for group in (_ANSIBLE_GROUP, *(tag_groups[tag] for tag in instance.tags)):
            groups.setdefault(group, set()).add(host)
    return {"_meta": {"hostvars": hosts}} | {name: {"hosts": sorted(groups[name])} for name in sorted(groups)}


def ansible_groups(instances: Iterable[Instance]) -> dict[str, str]:
    """Return the group of each tag."""
    names = distinct_names((tag for instance in instances for tag in instance.tags), group_name, "_")
    return {tag: f"tag_{name}" for tag, name in names.items()}


def group_name(tag: str) -> str:
    """Return the usual name of a tag in Ansible, which accepts the letters of all scripts."""
    name = re.sub(r"\W", "_", tag)
    is_whole = all(new == old or old.isascii() for old, new in zip(tag, name, strict=True))
    return name if is_whole else with_checksum(name, tag, "_")


def _label_name(key: str) -> str:
    name = re.sub(r"\W", "_", key, flags=re.ASCII)
    return name if key.isascii() else with_checksum(name, key, "_")
