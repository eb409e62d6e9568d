import re

from hypothesis import given
from hypothesis import strategies as st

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


@given(st.sets(st.text("ab=-_яю☃★", min_size=1, max_size=3), max_size=10))
def test_each_tag_has_its_own_group_and_each_key_its_own_label(tags):
    machine = instance("", "10.0.0.1", 0, *sorted(tags))
    assert sum(name.startswith("tag_") for name in ansible_inventory([machine])) == len(tags)
    labels = prometheus_targets([machine])[0]["labels"]
    values = [
        value for name, value in labels.items() if re.fullmatch(r"__meta_covey_tag_\w*", name, re.ASCII)
    ]
    assert len(values) == len({tag.partition("=")[0] for tag in tags})
    assert sum(len(value.split(",")) for value in values) == len(tags)


def test_hidden_ports_are_neither_targets_nor_hosts():
    hidden = [instance("web", "192.168.1.2", 80, state="hidden")]
    assert (prometheus_targets(hidden), ansible_inventory(hidden)["covey"]) == ([], {"hosts": []})
