import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from importlib.metadata import distributions
from pathlib import Path

import pytest

from tests.architecture.tree import ROOT, SOURCE, module_names

pytestmark = [pytest.mark.needs("build", "hatchling"), pytest.mark.xdist_group("packaging")]


def build(source: Path, folder: Path, *options: str) -> Path:
    command = [
        sys.executable,
        "-m",
        "build",
        "--no-isolation",
        *options,
        "--outdir",
        str(folder),
        str(source),
    ]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return folder


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the source distribution, and the wheel that was built from it."""
    return build(ROOT, tmp_path_factory.mktemp("dist"))


def _wheel(built: Path) -> Path:
    (wheel,) = built.glob("*.whl")
    return wheel


def test_the_wheel_holds_the_package_and_nothing_else(built: Path) -> None:
    names = zipfile.ZipFile(_wheel(built)).namelist()
    assert _wheel(built).name.endswith("-py3-none-any.whl")
    assert {name.split("/")[0] for name in names if ".dist-info" not in name} == {"covey"}
    held = {
        name.removesuffix(".py").replace("/", ".").removesuffix(".__init__")
        for name in names
        if name.endswith(".py")
    }
    assert held - {"covey.__main__"} >= set(module_names())
    assert "covey/py.typed" in names


def test_the_wheel_registers_its_fixtures_with_pytest(built: Path) -> None:
    """The test suite names its plugins, so it would not notice a missing entry point."""
    (distribution,) = distributions(path=[str(_wheel(built))])
    plugins = distribution.entry_points.select(group="pytest11")
    assert [plugin.value for plugin in plugins] == ["covey.testing.fixtures"]


def test_the_source_distribution_holds_no_links(built: Path) -> None:
    (path,) = built.glob("*.tar.gz")
    with tarfile.open(path) as archive:
        members = archive.getmembers()
    assert [member.name for member in members if member.issym() or member.islnk()] == []
    assert any(member.name.endswith("/discovery/sighting.py") for member in members)


@pytest.fixture
def unpacked(built: Path, tmp_path: Path) -> Path:
    (path,) = built.glob("*.tar.gz")
    subprocess.run(["tar", "-xzf", path, "--no-same-owner", "-C", tmp_path], check=True)
    return tmp_path / path.name.removesuffix(".tar.gz")


def test_the_source_distribution_has_the_changelog(unpacked: Path) -> None:
    assert (unpacked / "CHANGELOG.md").exists()


@pytest.mark.repetition
def test_unit_tests_run_in_the_source_distribution(unpacked: Path) -> None:
    """All unit tests are collected. Those that read the repository's other files also run."""
    selection = "test_documentation or test_option_table or test_examples or test_preload or architecture"
    command = [sys.executable, "-m", "pytest", "-q", "-n0", "-k", selection]
    # The tests that need links skip themselves.
    environment = {**os.environ, "COVEY_REQUIRE_PEERS": ""}
    done = subprocess.run(command, cwd=unpacked, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr


def _metadata(folder: Path):
    (distribution,) = distributions(path=[str(_wheel(folder))])
    return distribution.metadata


def _links(metadata) -> list[str]:
    return re.findall(r"\]\(([^)]*)\)", metadata["Description"])


def test_the_description_has_no_relative_link(built: Path) -> None:
    assert "Start with the" in _metadata(built)["Description"]
    assert [link for link in _links(_metadata(built)) if not link.startswith("https://")] == []


def test_one_setting_gives_all_addresses(unpacked: Path, tmp_path: Path) -> None:
    repository = "https://example.org/owner/covey"
    settings = unpacked / "pyproject.toml"
    settings.write_text(
        re.sub(r"(?m)^repository = .*", f'repository = "{repository}/"', settings.read_text())
    )
    (unpacked / "PKG-INFO").unlink()  # hatchling would take the metadata from it.
    metadata = _metadata(build(unpacked, tmp_path / "dist", "--wheel"))
    assert f"Source, {repository}" in metadata.get_all("Project-URL")
    tag = f"v{metadata['Version']}"
    assert f"{repository}/raw/{tag}/docs/status-page.png" in _links(metadata)
    assert f"{repository}/blob/{tag}/docs/tutorial.md" in _links(metadata)


def test_a_checkout_with_text_files_for_links_works_and_gives_the_same_wheel(
    built: Path, tmp_path: Path
) -> None:
    """A checkout as git creates it on Windows, where users may not create symlinks."""
    checkout = tmp_path / "checkout"
    parts = [entry for entry in SOURCE.iterdir() if entry.is_symlink()]
    for part in parts:
        shutil.copytree(part, checkout / part.name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copytree(
        SOURCE, checkout / "src/covey", ignore=lambda *_: ["__pycache__", *(part.name for part in parts)]
    )
    for part in parts:
        (checkout / "src/covey" / part.name).write_text(str(part.readlink()))
    for name in ("pyproject.toml", "hatch_build.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, checkout)
    code = "import covey.testing; print(covey.mesh.__file__)"
    found = subprocess.check_output([sys.executable, "-Ec", code], cwd=checkout / "src", text=True)
    assert Path(found.strip()).parent == checkout / "mesh"
    wheel = _wheel(build(checkout, tmp_path / "dist", "--wheel"))
    assert set(zipfile.ZipFile(wheel).namelist()) == set(zipfile.ZipFile(_wheel(built)).namelist())


def test_the_wheel_installs_and_is_importable_from_anywhere(built: Path, tmp_path: Path) -> None:
    venv = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(venv)], check=True)
    python = str(venv / "bin" / "python")
    options = ["--no-deps", "--no-index", "--no-compile", "--disable-pip-version-check", "--quiet"]
    pip = [sys.executable, "-m", "pip", "--python", python, "install", *options, str(_wheel(built))]
    subprocess.run(pip, check=True)
    code = "import covey.discovery; print(covey.discovery.__file__)"
    done = subprocess.run(
        [python, "-I", "-c", code], capture_output=True, text=True, cwd=tmp_path, check=True
    )
    assert Path(done.stdout.strip()).is_relative_to(venv)
    assert (venv / "bin" / "covey").exists()
