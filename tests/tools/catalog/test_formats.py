from __future__ import annotations

from covey.tools.catalog.formats import ansible_inventory, prometheus_targets
from tests.tools.catalog.fakes import instance


def test_tags_cannot_set_other_labels():
    tags = ("__address__=10.6.6.6:1", "machine=other", 'a",b="c', "gpu")
    assert prometheus_targets([instance("web", "fd00::1", 80, *tags, state="lost")]) == [
        {
            "targets": ["[fd00::1]:80"],
            "labels": {
                "machine": "attic",
                "__meta_covey_name": "web",
                "__meta_covey_state": "lost",
                "__meta_covey_tags": ',__address__=10.6.6.6:1,machine=other,a"%2Cb="c,gpu,',
                "__meta_covey_tag___address__": "10.6.6.6:1",
                "__meta_covey_tag_machine": "other",
                "__meta_covey_tag_a__b": '"c',
                "__meta_covey_tag_gpu": "true",
            },
        }
    ]


def test_a_machine_cannot_take_over_another_entry_of_the_inventory():
    machines = ("attic", "barn", "barn", "localhost")
    inventory = ansible_inventory(
        [instance("", f"10.0.0.{at}", 0, "{{ 6*7 }}", machine=name) for at, name in enumerate(machines)]
    )
    hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "attic"]
    assert inventory.pop("_meta")["hostvars"]["attic"] == {"ansible_host": "10.0.0.0"}
    assert inventory == {"covey": {"hosts": hosts}, "tag____6_7___": {"hosts": hosts}}
