"""Z85, which encodes four bytes as five characters (RFC 32), and a check for the canonical encoding of public keys."""

import struct

_ALPHABET = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
_VALUES = {character: value for value, character in enumerate(_ALPHABET)}
_POWERS = (85**4, 85**3, 85**2, 85, 1)
_MAX_WORD = 0xFFFF_FFFF
_KEY_SIZE = 32
_FIELD = 2**255 - 19


def is_canonical_key(key: bytes) -> bool:
    """Whether this is the canonical encoding of an X25519 public key.

    X25519 accepts other encodings for the same key (RFC 7748, section 5). If covey did too, a denied key could bypass
    the check in another encoding.
    """
    return len(key) == _KEY_SIZE and int.from_bytes(key, "little") < _FIELD


def encode_z85(data: bytes) -> str:
    """Encode `data` as five characters per four bytes.

    Raises:
        ValueError: the length is not a multiple of 4.

    Spec: RFC 32, section "Formal Specification".
    """
    if len(data) % 4:
        raise ValueError(f"Z85 input must be a multiple of 4 bytes, not {len(data)}")
    words = struct.unpack(f">{len(data) // 4}I", data)
    return bytes([_ALPHABET[word // power % 85] for word in words for power in _POWERS]).decode("ascii")


def decode_z85(text: str | bytes) -> bytes:
    """Decode `text` into four bytes per five characters.

    Raises:
        ValueError: the length is not a multiple of 5, a character is not in the alphabet,
            or a group stands for more than 32 bits.

    Spec: RFC 32, section "Formal Specification".
    """
    symbols = text.encode("utf-8") if isinstance(text, str) else text
    if len(symbols) % 5:
        raise ValueError(f"Z85 text must have a multiple of 5 characters, not {len(symbols)}")
    data = bytearray()
    for start in range(0, len(symbols), 5):
        word = 0
        for symbol in symbols[start : start + 5]:
            value = _VALUES.get(symbol)
            if value is None:
                raise ValueError("invalid character in Z85 text")
            word = word * 85 + value
        if word > _MAX_WORD:
            raise ValueError("a Z85 group exceeds 32 bits")
        data += word.to_bytes(4, "big")
    return bytes(data)
