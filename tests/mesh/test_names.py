import re

from hypothesis import given
from hypothesis import strategies as st

from covey.mesh.names import distinct_names, dns_label

TAGS = st.text("aA=-_. яЯю1", min_size=1, max_size=4) | st.text("ab", min_size=1).map(
    lambda end: "x" * 70 + end
)


@given(st.text(max_size=100))
def test_a_label_is_valid_and_stands_for_itself(text):
    label = dns_label(text)
    assert re.fullmatch(r"([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)?", label)
    assert dns_label(label) == label


def test_other_scripts_are_encoded_as_by_idna():
    assert dns_label("site=Москва") == "site-москва".encode("idna").decode()


@given(st.sets(TAGS, max_size=12))
def test_different_tags_get_different_names(tags):
    assert len(set(distinct_names(tags, dns_label, "-").values())) == len(tags)


def test_the_plainest_tag_keeps_a_name():
    assert distinct_names(["role=db", "role-db", "Role=DB"], dns_label, "-")["role=db"] == "role-db"
