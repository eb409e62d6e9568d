import locale

import pytest

from covey.tools.typed_text import typed_name, typed_text
from tests.marks import not_on_windows

pytestmark = not_on_windows("Windows passes arguments as text")


@pytest.mark.parametrize("read", [typed_name, typed_text])
@pytest.mark.parametrize("word", ["küche", "k\udcfcche"])
def test_an_umlaut_arrives_from_a_terminal_with_latin_1(monkeypatch, read, word):
    monkeypatch.setattr(locale, "getencoding", lambda: "ISO-8859-1")
    assert read(word) == "küche"


def test_other_bytes_stay_in_a_value_and_are_refused_in_a_name(monkeypatch):
    monkeypatch.setattr(locale, "getencoding", lambda: "UTF-8")
    assert typed_text("\udcff") == "\udcff"
    with pytest.raises(ValueError, match="not text"):
        typed_name("\udcff")
