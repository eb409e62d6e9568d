import sys

import pytest

from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.tools.catalog.config_file import AgentConfig, ConfigError, parse_config
from covey.tools.catalog.configured import check_config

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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_from_windows_are_read(encoding):
    config = parse_config("a.toml", VALID.replace("\n", "\r\n").encode(encoding))
    assert config == parse_config("a.toml", VALID.encode())
    assert (config.tags, config.offers[0].port, list(config.services)) == (("room=Küche",), 8080, ["python"])


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_another_encoding_is_named_as_the_cause(encoding):
    with pytest.raises(ConfigError, match="save it as UTF-8"):
        parse_config("a.toml", VALID.encode(encoding))


@pytest.mark.parametrize(
    "text", ['<?xml version="1.0"?>', '{"service": {"port": 80}}', "service {\n}", "service:\n  port: 80"]
)
def test_files_of_other_programs_are_told_to_be_toml(text):
    with pytest.raises(ConfigError, match=r"not valid TOML: .*line 1.*\[offer.NAME\].*port = NUMBER"):
        parse_config("a.toml", text.encode())


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("8080", "80 80", "Expected newline.*line 6"),
        ("8080", '"8080"', "offer.web.port: Expected `int`, got `str`"),
        ("8080", "80800", "offer.web.port: .*from 1 to 65535"),
        ("8080", "[80, 81]", r"write \[\[offer.web\]\]"),
        ("[offer.web]", "[[offer.web]]\nport = 8080\n[[offer.web]]", r"web \(table 2\): .*listed twice"),
        ("check =", 'check_interval = "10s"\ncheck =', "in seconds"),
        ("port = 8080", "", "offer.web: needs a port"),
        ("check =", "chek =", "offer.web.chek: unknown key; the keys here are port, tags"),
        ('"/health"', '"health"', "an HTTP path such as"),
        ('"/health"', '["no-such-program"]', "offer.web.check: .*'no-such-program' was not found"),
        ("offer.web", "offer.Web", "lowercase letters"),
        ("offer.web", "offers.web", "offers: unknown key"),
        ("[offer.web]\nport", "[offer]\nweb", r"write \[offer.web\]"),
        ('"room=Küche"', "7", "tags: Expected `str`, got `int`"),
        ("python =", '"port://web 8080 up" =', r"write \[offer.NAME\]"),
        ("python = [", 'x = "uptime"\npython = [', "serve.x: Expected `array`"),
        ("tags =", "maintenance = true\ntags =", 'write it like maintenance = "'),
        ("tags =", 'maintenance = "a\\nb"\ntags =', "maintenance: give a reason"),
        ("tags =", f'maintenance = "{"x" * 201}"\ntags =', "up to 200 characters"),
        ("check =", 'maintenance = "disk"\ncheck =', "above the first"),
        ("python =", 'maintenance = "disk"\npython =', "above the first"),
    ],
)
def test_an_error_names_its_place_and_cause(old, new, reason):
    with pytest.raises(ConfigError, match=f"^a.toml: .*{reason}"):
        parse_config("a.toml", VALID.replace(old, new).encode())


@pytest.mark.parametrize(
    ("permissions", "key"),
    [
        (Permissions(groups=Patterns(("rack=*",))), "tags"),
        (Permissions(offer=Patterns(("python",))), "offer.web"),
        (Permissions(offer=Patterns(("port://web **",))), "serve.python"),
    ],
)
def test_what_the_certificate_forbids_is_an_error(permissions, key):
    with pytest.raises(ConfigError, match=f"^a.toml: {key}: "):
        parse_config("a.toml", VALID.encode(), permissions)


@pytest.mark.parametrize(
    ("written", "reason"),
    [("", ""), (" ", ""), ("2\u00a0TB", "2 TB"), ("\U0001f468\u200d\U0001f527", "\U0001f468 \U0001f527")],
)
def test_a_reason_for_maintenance_may_be_any_line_and_an_empty_one_ends_it(written, reason):
    assert parse_config("a.toml", f'maintenance = "{written}"'.encode()).maintenance == reason


def test_a_name_may_have_several_ports():
    config = parse_config("a.toml", b"[[offer.app]]\nport = 5001\n[[offer.app]]\nport = 5002\n")
    assert [(offer.name, offer.port) for offer in config.offers] == [("app", 5001), ("app", 5002)]


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ('tags = ["gpu"]', "above the first"),
        ('maintenance = "/dev/sda is replaced"', "above the first"),
        ("maintenance = true", "above the first"),
        ("port = 80", r"below an \[offer.NAME\]"),
        ('check = "/health"', r"below an \[offer.NAME\]"),
        ('advertise = "_http._tcp"', r"below an \[offer.NAME\]"),
        ("limit = 1", r"below \[serve.NAME\]"),
        ('uptime = ["uptime"]', r"below \[serve\]"),
        ('models = "srv/models"', "absolute path"),
    ],
)
def test_a_line_that_has_slipped_below_the_inboxes_is_told_its_place(line, advice):
    with pytest.raises(ConfigError, match=advice):
        parse_config("a.toml", f"[receive]\n{line}".encode())


@pytest.mark.parametrize("below", ["", "/models"])
def test_a_file_is_no_inbox(tmp_path, below):
    file = tmp_path / "agent.toml"
    file.write_text(f"[receive]\nmodels = '{tmp_path / 'new' / 'folder'}'")
    check_config(AgentConfig(), str(file))
    file.write_text(f"[receive]\nmodels = '{file}{below}'")
    with pytest.raises(ConfigError, match=r"receive\.models: .*agent\.toml is a file"):
        check_config(AgentConfig(), str(file))


@pytest.mark.parametrize(("shared", "expected"), [("", [16, 1]), ("limit = 4", [4, 1])])
def test_services_take_a_limit(shared, expected):
    text = f"{VALID}{shared}\nrender = {{command = ['{sys.executable}'], limit = 1}}"
    assert [service.limit for service in parse_config("a.toml", text.encode()).services.values()] == expected
    with pytest.raises(ConfigError, match=r"serve\.render\.limit: .*limit = 1"):
        parse_config("a.toml", text.replace("limit = 1", "limit = 0").encode())
