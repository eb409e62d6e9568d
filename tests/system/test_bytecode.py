"""The finder for short commands loads the same code as importlib, or leaves the module to it."""

import os
import py_compile
import sys
from importlib.machinery import PathFinder
from importlib.util import cache_from_source, module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

from covey.system import bytecode
from covey.system.bytecode import CachedFinder

NAME = "covey.sample"


@pytest.fixture(params=["sample.py", "sample/__init__.py"])
def source(request, tmp_path):
    path = tmp_path / request.param
    path.parent.mkdir(exist_ok=True)
    path.write_text("def answer():\n    return 1\n")
    compile_source(path, py_compile.PycInvalidationMode.TIMESTAMP)
    return path


def compile_source(path, mode):
    py_compile.compile(str(path), dfile="/before/the/move.py", invalidation_mode=mode, doraise=True)


def describe(spec):
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    paths = module.__file__, module.__cached__, module.answer.__code__.co_filename
    return (
        paths,
        module.__package__,
        spec.submodule_search_locations,
        spec.loader.get_source(NAME),
        module.answer(),
    )


def test_a_module_equals_the_one_that_importlib_loads(source, tmp_path):
    path = [str(tmp_path)]
    assert describe(CachedFinder.find_spec(NAME, path)) == describe(PathFinder.find_spec(NAME, path))


def test_a_package_hides_a_module_that_an_upgrade_left_behind(tmp_path):
    (tmp_path / "sample").mkdir()
    for path in (tmp_path / "sample.py", package := tmp_path / "sample/__init__.py"):
        path.write_text("")
        compile_source(path, py_compile.PycInvalidationMode.TIMESTAMP)
    assert CachedFinder.find_spec(NAME, [str(tmp_path)]).origin == str(package)


def change_size(source):
    status = source.stat()
    source.write_text("def answer():\n    return 22\n")
    os.utime(source, ns=(status.st_atime_ns, status.st_mtime_ns))


CHANGES = {
    "another size": change_size,
    "another time": lambda source: os.utime(source, (0, 0)),
    "no source": Path.unlink,
    "no bytecode": lambda source: Path(cache_from_source(source)).unlink(),
    "empty bytecode": lambda source: Path(cache_from_source(source)).write_bytes(b""),
    "truncated bytecode": lambda source: os.truncate(cache_from_source(source), 40),
    "hash-based bytecode": lambda source: compile_source(source, py_compile.PycInvalidationMode.CHECKED_HASH),
}


@pytest.mark.parametrize("change", CHANGES)
def test_bytecode_that_may_be_stale_is_left_to_importlib(source, tmp_path, change):
    CHANGES[change](source)
    assert CachedFinder.find_spec(NAME, [str(tmp_path)]) is None


def test_other_packages_are_left_to_importlib(source, tmp_path):
    assert CachedFinder.find_spec("coveyor.sample", [str(tmp_path)]) is None


@pytest.mark.parametrize(("prefix", "finders"), [(None, [CachedFinder]), ("elsewhere", [])])
def test_it_is_installed_only_if_bytecode_is_in_its_usual_place(prefix, finders):
    with pytest.MonkeyPatch.context() as patch:
        # pytest has loaded covey with a loader of its own, because covey contains a plugin.
        patch.setattr(bytecode, "__spec__", spec_from_file_location(NAME, bytecode.__file__))
        patch.setattr(sys, "meta_path", installed := [])
        patch.setattr(sys, "pycache_prefix", prefix)
        bytecode.install()
    assert installed == finders
