from pathlib import Path

import pytest

from covey.errors import KeyFileError, OptionError
from covey.security.passphrase import first_line, read_passphrase
from tests.marks import not_on_windows


@pytest.mark.parametrize("text", ["correct horse", "correct horse\n", "correct horse\r\nbattery\n"])
def test_the_first_line_of_a_file_is_the_passphrase(text: str, tmp_path: Path) -> None:
    file = tmp_path / "passphrase"
    file.write_bytes(text.encode())
    file.chmod(0o600)
    assert read_passphrase(str(file)) == b"correct horse"


@pytest.mark.parametrize("text", [b"", b"\n", b"\r\n", b"\nsecond"])
def test_an_empty_first_line_is_refused(text: bytes) -> None:
    with pytest.raises(OptionError, match="first line"):
        first_line(text)


@not_on_windows("Windows has no permission bits")
def test_a_passphrase_that_others_can_read_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "passphrase"
    file.write_text("correct horse")
    file.chmod(0o644)
    with pytest.raises(KeyFileError, match="other users can read"):
        read_passphrase(str(file))
