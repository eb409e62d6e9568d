"""The short code that a machine uses to join a mesh: a number that identifies the inviter, and two secret words."""

import re
import secrets
import unicodedata

from covey.errors import OptionError
from covey.security.trust.fingerprint import WORDS
from covey.util.suggestions import closest
from covey.util.values import Value

_NUMBERS = range(10, 100)
_QUOTES = "\"'`\u2018\u2019\u201c\u201d\u201e\u00ab\u00bb"


def normalized(text: str) -> str:
    """Undo what chat programs and word processors do to text: special dashes, spaces and invisible characters."""
    result = []
    for character in text:
        category = unicodedata.category(character)
        if category == "Pd" or character in "\N{MINUS SIGN}\N{SOFT HYPHEN}":
            result.append("-")
        elif category in ("Zs", "Nd", "Ll", "Lu", "Po"):  # These include the full-width forms.
            result.append(unicodedata.normalize("NFKC", character))
        elif category != "Cf":
            result.append(character)
    return "".join(result).strip().strip(_QUOTES).strip()


class Code(Value):
    """A code such as `69-bacon-zenith`. Its words carry 16 bits, so a guess has a 1 in 65,536 chance."""

    number: str
    """Two digits, which are public."""
    words: str

    @classmethod
    def new(cls) -> Code:
        """Return a random code."""
        return cls(str(secrets.choice(_NUMBERS)), f"{secrets.choice(WORDS)}-{secrets.choice(WORDS)}")

    @classmethod
    def read(cls, text: str) -> Code:
        """Parse a code as people type or paste it: in any case, with any spaces, dashes or quotes.

        Raises:
            OptionError: it is not a code; the error suggests a word that was probably meant.
        """
        number, *words = re.findall(r"[^\W_]+", normalized(text).lower()) or [""]
        if len(words) != 2 or number not in map(str, _NUMBERS):
            raise OptionError(
                "CODE", f"must be a number and two words, like 69-bacon-zenith; got {text[:40]!r}"
            )
        for word in words:
            if word not in WORDS:
                close = closest(word, WORDS, cutoff=0.6)
                hint = f"; did you mean {close!r}?" if close else ""
                raise OptionError("CODE", f"contains the unknown word {word[:40]!r}{hint}")
        return cls(number, "-".join(words))

    def __str__(self) -> str:
        return f"{self.number}-{self.words}"
