import ast
import inspect
import json
import re
import subprocess
import sys
from types import ModuleType

import pytest

import covey.discovery.beacon
import covey.files
import covey.mesh
import covey.messaging
import covey.recording
import covey.security
from tests.architecture.tree import module_names, modules
from tests.lan.host import environment

pytestmark = pytest.mark.integration

_LAYERS = ("security", "transports", "messaging", "discovery", "mesh", "mqtt", "tools")

# Dependencies and lower layers are imported first, because they take most of the time. No cycle can pass through them.
_IMPORT_EACH_ALONE = """
import asyncio, gc, importlib, json, os, sys
import aiohttp, click, cryptography.x509, msgspec, nacl.bindings, rich.console, zeroconf.asyncio
gc.disable()  # A collection would make each child copy the memory that it shares.

def import_all(names):
    for name in names:
        try:
            importlib.import_module(name)
        except BaseException as error:
            return f"{name}: {type(error).__name__}: {error}"
    return ""

def import_in_child(names):
    reader, writer = os.pipe()
    if os.fork() == 0:
        os.write(writer, import_all(names).encode())
        os._exit(0)
    os.close(writer)
    with open(reader) as pipe:
        text = pipe.read()
    os.wait()
    return text

failed = {}
for part, lower, packages in json.load(sys.stdin):
    errors = {"lower layers": import_all(lower)}
    errors |= {package: import_in_child(names) for package, names in packages.items()}
    failed[part] = {package: text for package, text in errors.items() if text}
print(json.dumps(failed))
"""

_NEW_FROM_ELSEWHERE = """
import sys
before = set(sys.modules)
import covey
new = {name.partition(".")[0] for name in set(sys.modules) - before}
print(sorted(new - {"covey"} - sys.stdlib_module_names))
"""


def _python(code: str, given: str = "") -> str:
    done = subprocess.run(
        [sys.executable, "-c", code],
        input=given,
        env=environment(),
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout


def _part_of(module: str) -> str:
    part = module.partition(".")[2].partition(".")[0]
    return part if part in _LAYERS else "others"


def _packages_of(part: str) -> dict[str, list[str]]:
    packages: dict[str, list[str]] = {}
    paths = modules()
    for name in module_names():
        if _part_of(name) == part:
            is_entry = paths[name].name == "__init__.py" or name.count(".") == 1
            packages.setdefault(name if is_entry else name.rpartition(".")[0], []).append(name)
    return packages


@pytest.fixture(scope="module")
def import_errors() -> dict[str, dict[str, str]]:
    """By part and package. One process works its way up the layers, and forks for each package."""
    steps = [("others", [], _packages_of("others"))]
    for index, part in enumerate(_LAYERS):
        lower = [name for name in module_names() if _part_of(name) in _LAYERS[:index]]
        steps.append((part, lower, _packages_of(part)))
    return json.loads(_python(_IMPORT_EACH_ALONE, json.dumps(steps)))


@pytest.mark.xdist_group("imports")
@pytest.mark.parametrize("part", [*_LAYERS, "others"])
def test_every_package_imports_alone_in_a_fresh_process(part: str, import_errors) -> None:
    """A package's modules are imported after it, in one process. `lint-imports` rules out cycles among them."""
    assert import_errors[part] == {}


def test_a_quoted_annotation_is_a_single_string() -> None:
    """Pyright treats an annotation that is concatenated from several strings as unknown."""
    joined = [
        f"{name}: {node.lineno}"
        for name, path in modules().items()
        if "TypeAlias" in path.read_text()
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.AnnAssign)
        and isinstance(node.value, ast.Constant)
        and isinstance(node.annotation, ast.Name)
        and node.annotation.id == "TypeAlias"
        and node.value.lineno != node.value.end_lineno
    ]
    assert joined == []


def test_no_module_uses_the_timeout_of_asyncio() -> None:
    """It fails in a blocking call that has no task yet; see `covey.util.timers.timeout`."""
    use = re.compile(rb"(?<!`async )with asyncio\.timeout")  # Advice to users may quote it.
    assert [name for name, path in modules().items() if use.search(path.read_bytes())] == []


def test_no_module_uses_the_shield_of_asyncio() -> None:
    """It logs errors that covey handles; see `covey.util.shielding`."""
    assert [name for name, path in modules().items() if b"asyncio.shield(" in path.read_bytes()] == []


def test_importing_covey_imports_no_dependencies() -> None:
    assert _python(_NEW_FROM_ELSEWHERE).strip() == "[]"


@pytest.mark.parametrize(
    "package",
    [
        covey,
        covey.mesh,
        covey.messaging,
        covey.discovery.beacon,
        covey.files,
        covey.recording,
        covey.security,
    ],
)
def test_type_checkers_see_the_lazy_names(package: ModuleType) -> None:
    tree = ast.parse(inspect.getsource(package))
    (only_for_types,) = (
        node for node in tree.body if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    )
    seen = {
        alias.asname
        for node in only_for_types.body
        if isinstance(node, ast.ImportFrom) and node.module != "covey"
        for alias in node.names
    }
    assert seen == set(package.__all__) - {"__version__"}
    assert all(getattr(package, name) is not None for name in dir(package))
