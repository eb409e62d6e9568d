"""Fingerprints, which people compare to check that a key is the right one."""

import hashlib
from typing import Final

from covey.util.values import Value

_CONTEXT = b"covey fingerprint 1\0"
_SIZE = 10
_GROUP = 4


class Fingerprint(Value):
    """80 bits of SHA-256 over public keys: as hexadecimal digits, and as ten words.

    80 bits are enough because an attacker needs keys with a given fingerprint (a second preimage).
    """

    digest: bytes

    @classmethod
    def of(cls, *public_keys: bytes) -> Fingerprint:
        """Return the fingerprint of keys of 32 bytes, in this order."""
        return cls(hashlib.sha256(_CONTEXT + b"".join(public_keys)).digest()[:_SIZE])

    @property
    def digits(self) -> str:
        """Twenty digits in groups of four."""
        text = self.digest.hex()
        return " ".join(text[at : at + _GROUP] for at in range(0, len(text), _GROUP))

    @property
    def words(self) -> str:
        """Ten words."""
        return " ".join(WORDS[byte] for byte in self.digest)

    def __str__(self) -> str:
        return self.digits


WORDS: Final = tuple(  # one word per line would take 256 lines
    """
    acid acorn actor agent album alley amber anchor angel ankle apple apron arrow atlas attic autumn
    bacon badge baker bamboo banjo barley basket beach beetle bench berry bishop blanket bonfire bottle
    bridge bucket butter cabin cactus camel candle canyon carbon castle cedar cellar cement chalk cherry
    circle clover coach cobalt coffee comet copper coral cotton cousin crater cricket crown crystal
    curtain cushion daisy dancer desert diamond dinner dolphin donkey dragon drawer drum eagle earth
    echo elbow elder engine estate falcon feather fence fiddle finger flame flower flute forest fossil
    fountain friday frost galaxy garden garlic gentle ginger giraffe glacier globe goblet gold gravel
    guitar hammer harbor harvest hazel helmet heron hollow honey horizon hotel hunter iceberg igloo
    indigo insect iris island ivory jacket jaguar jelly jewel jungle juniper kettle keyhole kitten
    knight ladder lagoon lantern laurel lemon lettuce library lilac linen lion lobster locket lumber
    magnet mango maple marble market meadow melon metal mirror monday monkey mosaic motor muffin museum
    napkin nectar needle nephew nickel nutmeg oasis ocean olive onion opera orange orchid otter oxygen
    oyster paddle palace panda parrot peach pebble pencil pepper piano pigeon pillow planet plaza pocket
    potato puzzle quartz quilt quiver rabbit radar raven ribbon river robin rocket ruby saddle salmon
    sandal satin saturn school shadow shovel silver sister spider spiral square statue stone summer
    sunset table tailor teapot temple thunder tiger timber tomato tulip tundra tunnel turtle umbrella
    uncle urchin valley vanilla vapor velvet vessel violin volcano waffle wagon walnut water whale
    willow window winter wizard yellow yogurt zebra zenith zipper
    """.split()  # noqa: SIM905
)
"""The word list: each word's index is the byte value that it represents."""
