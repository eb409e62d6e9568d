from __future__ import annotations

import sys

import pytest

from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.tools.catalog.config_file import ConfigError, parse_config

VALID = f"""\
tags = [
    "room=Küche",
]

[offer.web]
port = 8080
check = "/health"

[serve]
python = ['{sys.executable}', "-V"]
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_files_from_windows_are_read(encoding):
    config = parse_config("a.toml", VALID.replace("\n", "\r\n").encode(encoding))
    assert config == parse_config("a.toml", VALID.encode())
    assert (config.tags, config.offers[0].port, list(config.programs)) == (("room=Küche",), 8080, ["python"])


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("old", "new", "line", "reason"),
    [
        ("8080", "80 80", 6, "Expected newline"),
        ("8080", '"8080"', 6, "offer.web.port: Expected `int`, got `str`"),
        ("8080", "80800", 6, "from 1 to 65535"),
        ("8080", "[80, 81]", 6, r"write \[\[offer.web\]\]"),
        ("[serve]", "[offer.web]", 9, r"write \[\[offer.web\]\]"),
        ("[offer.web]", "[[offer.web]]\nport = 8080\n[[offer.web]]", 7, "listed twice"),
        (
            "[offer.web]\nport = 8080",
            "[[offer.web]]\nport = 1\n[[offer.web]]\nport = 0",
            8,
            "from 1 to 65535",
        ),
        ('"/health"', "\u201c/health\u201d", 7, "typographic quotes"),
        ("check =", 'check_interval = "10s"\ncheck =', 7, "in seconds"),
        ("port = 8080", "", 5, "needs a port"),
        ("check =", "chek =", 7, "unknown key; the keys here are port, tags"),
        ('"/health"', '"health"', 7, "an HTTP path such as"),
        ('"/health"', '[\n"no-such-program",\n]', 7, "'no-such-program' was not found"),
        ("offer.web", "offer.Web", 5, "lowercase letters"),
        ("offer.web", "offers.web", 5, "unknown key"),
        ("[offer.web]\nport", "[offer]\nweb", 6, r"write \[offer.web\]"),
        ('"room=Küche"', "7", 1, "Expected `str`, got `int`"),
        ('"-V"]', '"-V"', 10, "Unclosed array"),
        ("python =", '"port://web 8080 up" =', 10, r"write \[offer.NAME\]"),
        ("python = [", 'x = "uptime"\npython = [', 10, "Expected `array`"),
    ],
)
def test_an_error_names_its_line(old, new, line, reason, line_end):
    with pytest.raises(ConfigError, match=f"^a.toml, line {line}: .*{reason}"):
        parse_config("a.toml", VALID.replace(old, new).replace("\n", line_end).encode())


@pytest.mark.parametrize(
    ("permissions", "line"),
    [
        (Permissions(groups=Patterns(("rack=*",))), 1),
        (Permissions(offer=Patterns(("python",))), 5),
        (Permissions(offer=Patterns(("port://web **",))), 10),
    ],
)
def test_what_the_certificate_forbids_is_an_error(permissions, line):
    with pytest.raises(ConfigError) as caught:
        parse_config("a.toml", VALID.encode(), permissions)
    assert caught.value.line == line


def test_a_name_may_have_several_ports():
    config = parse_config("a.toml", b"[[offer.app]]\nport = 5001\n[[offer.app]]\nport = 5002\n")
    assert [(offer.name, offer.port) for offer in config.offers] == [("app", 5001), ("app", 5002)]
