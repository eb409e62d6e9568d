import pytest

from covey.errors import CoveyError, KeyFileError
from covey.tools.install.units import AGENT, is_ours, run, unit_text, write_marked
from tests.marks import linux_only

pytestmark = linux_only("only Linux has systemd")


def test_a_mesh_name_can_neither_end_its_line_nor_expand():
    text = unit_text(AGENT, covey="covey", mesh='a"\nUser=root %h\\{}', trust="secret", group="covey")
    assert r'Environment="COVEY_MESH=a\x22\x0aUser=root %%h\x5c{}"' in text.splitlines()


def test_a_file_is_written_only_if_its_text_differs(tmp_path):
    path = tmp_path / "new" / "unit"
    write_marked(path, "first\n")
    written = path.stat()
    write_marked(path, "first\n")
    assert (path.stat().st_ino, path.stat().st_ctime_ns) == (written.st_ino, written.st_ctime_ns)
    write_marked(path, "second\n")
    assert (is_ours(path), path.read_text().splitlines()[1:]) == (True, ["second"])


def test_a_file_of_the_administrator_is_not_overwritten(tmp_path):
    path = tmp_path / "unit"
    path.write_bytes(b"\xff mine")
    with pytest.raises(KeyFileError, match="not overwritten"):
        write_marked(path, "text\n")
    assert (is_ours(path), path.read_bytes()) == (False, b"\xff mine")


@pytest.mark.integration
def test_a_failed_step_says_how_to_go_on():
    with pytest.raises(CoveyError, match=r"`false` failed; .* run `covey install` again"):
        run("false")
