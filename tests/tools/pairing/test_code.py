"""The short code as people type it."""

import pytest

from covey.errors import OptionError
from covey.tools.pairing.code import Code


def test_new_codes_are_read_as_they_are_shown():
    for _ in range(50):
        code = Code.new()
        assert Code.read(str(code)) == code


@pytest.mark.parametrize(
    "typed",
    [
        "69-bacon-zenith",
        " 69  Bacon ZENITH\r\n",
        "69\u2013bacon\u2014zenith",
        "69\u2011bacon \u2212 zenith",
        "\xa069\xa0bacon\u202fzenith",
        "\ufeff69-ba\u200bcon-zenith.",
        "\u201c\uff16\uff19-bacon-zenith\u201d",
    ],
)
def test_case_spaces_and_kinds_of_dashes_do_not_matter(typed):
    assert str(Code.read(typed)) == "69-bacon-zenith"


@pytest.mark.parametrize(
    "typed", ["", "69", "69-bacon", "9-bacon-zenith", "690-bacon-zenith", "x-bacon-zenith", "²9-a-b"]
)
def test_other_texts_are_refused(typed):
    with pytest.raises(OptionError, match="like 69-bacon-zenith"):
        Code.read(typed)


def test_a_typing_error_gets_a_suggestion():
    with pytest.raises(OptionError, match="did you mean 'bacon'"):
        Code.read("69-bakon-zenith")
