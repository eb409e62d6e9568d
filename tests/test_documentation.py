"""Everything that the documentation mentions exists: pages, names in `covey`, and commands with their options."""

import ast
import importlib
import importlib.util
import re
import shlex
import textwrap
import tomllib
from pathlib import Path

import click

import covey
from covey.tools.main import VERBS
from tests.architecture.tree import modules
from tests.marks import not_on_windows

ROOT = Path(__file__).parents[1]
PAGES = {
    page.relative_to(ROOT): page.read_text(encoding="utf-8")
    for page in [
        *ROOT.glob("*.md"),
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("examples/*.md"),
        ROOT / "benchmarks/README.md",
        ROOT / "tests/README.md",
    ]
}
_LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]+))?\)")
_CODE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
_COMMAND = re.compile(r"^(?:\w+\$ )?(covey .+)$", re.M)
_INLINE_COMMAND = re.compile(r"`(covey [a-z][^`]*)`")
_SHELL_COMMENT = re.compile(r"^(?:.* )?#.*$", re.M)


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as GitHub makes them."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_resolve() -> None:
    broken = []
    for page, text in PAGES.items():
        for path, anchor in _LINK.findall(text):
            target = ROOT / page.parent / path if path else ROOT / page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page}: {path}#{anchor}")
    assert broken == []


def test_python_blocks_parse() -> None:
    count = 0
    for page, text in PAGES.items():
        for language, code in _CODE.findall(text):
            if language == "python":
                compile(textwrap.dedent(code), str(page), "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
                count += 1
    assert count > 20


@not_on_windows("covey.pyzmq cannot be imported there")
def test_covey_names_exist() -> None:
    named = {
        (str(page), name)
        for page, text in PAGES.items()
        for name in re.findall(r"(?<!/)\bcovey\.([A-Za-z]\w*)", text)
    }
    unknown = [
        (page, name)
        for page, name in sorted(named)
        if not hasattr(covey, name) and importlib.util.find_spec(f"covey.{name}") is None
    ]
    assert unknown == []


def test_commands_and_their_options_exist() -> None:
    wrong, count = [], 0
    for page, text in PAGES.items():
        # In docs/internals/wire, the labels of keys and signatures also begin with "covey".
        lines = [] if "wire" in page.parts else _INLINE_COMMAND.findall(text)
        for _, code in _CODE.findall(text):
            lines += _COMMAND.findall(code)
        count += len(lines)
        for line in lines:
            wrong += [f"{page}: {line}: {word}" for word in unknown_words(line)]
    assert wrong == []
    assert count > 200


def test_shell_blocks_have_no_comments() -> None:
    """An interactive zsh, the default on macOS, takes a pasted comment for arguments or a command."""
    comments = []
    for page, text in PAGES.items():
        for language, code in _CODE.findall(text):
            is_script = code.startswith("#!")
            if language in ("sh", "console") and not is_script:
                comments += [f"{page}: {line}" for line in _SHELL_COMMENT.findall(code)]
    assert comments == []


def test_pages_install_extras_from_the_clone_and_messages_name_packages() -> None:
    """The name covey is not registered on PyPI, so anybody's package could answer for an extra of it."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    pages = "".join(PAGES.values())
    source = "".join(path.read_text("utf-8") for path in modules().values())
    assert re.findall(r"\bcovey\[[\w-]+\]", pages + source) == []
    assert set(re.findall(r"'\.\[([\w-]+)\]'", pages)) == set(extras)

    optional = {requirement.partition(">")[0] for extra in extras.values() for requirement in extra}
    advised = " ".join(re.findall(r"pip install ([\w -]+)", source)).split()
    assert optional <= set(advised)


def test_every_command_is_mentioned() -> None:
    assert set(VERBS) <= set(re.findall(r"\bcovey ([a-z]+)", "".join(PAGES.values())))


def unknown_words(line: str) -> list[str]:
    """Return the commands and options in a covey command line that do not exist."""
    _, verb, *words = shlex.split(line, comments=True)
    if verb.startswith("-"):
        return []
    if importlib.util.find_spec(f"covey.tools.commands.{verb}") is None:
        return [verb]
    command: click.Command = importlib.import_module(f"covey.tools.commands.{verb}").command
    if isinstance(command, click.Group) and words and not words[0].startswith("-"):
        name, *words = words
        code_or_command = "CODE" if name[0].isdecimal() else name
        if code_or_command not in command.commands:
            return [name]
        command = command.commands[code_or_command]
    known = {option for parameter in command.params for option in parameter.opts} | {"--help"}
    given = words[: words.index("--")] if "--" in words else words
    return [word for word in given if word.startswith("--") and word.partition("=")[0] not in known]
