import pytest

from covey.system.file_names import file_name


@pytest.mark.parametrize(
    ("text", "elsewhere", "windows"),
    [
        ("lab", "lab", "lab"),
        ("plant/north", "plant_north", "plant_north"),
        ("plant:north", "plant:north", "plant_north"),
        ('a*b?c"d<e>f|g\\h', 'a*b?c"d<e>f|g\\h', "a_b_c_d_e_f_g_h"),
        ("lab.", "lab.", "lab_"),
        ("nul", "nul", "_nul"),
        ("COM1.lab", "COM1.lab", "_COM1.lab"),
        ("console", "console", "console"),
    ],
)
def test_any_string_becomes_a_valid_file_name(
    monkeypatch: pytest.MonkeyPatch, text: str, elsewhere: str, windows: str
) -> None:
    for is_windows, name in ((False, elsewhere), (True, windows)):
        monkeypatch.setattr("covey.system.file_names.IS_WINDOWS", is_windows)
        assert file_name(text) == name
