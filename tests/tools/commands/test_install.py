"""The refusals of `covey install`, and its choice of a mesh. `tests/platforms/systemd` runs the installation."""

import pytest

from covey.errors import CoveyError
from covey.security.member_files import make_folder, system_store, user_store
from covey.security.secret import Secret
from covey.tools import main
from covey.tools.commands import install
from tests.marks import linux_only

pytestmark = linux_only("only Linux has systemd")


def pair(store, *meshes):
    for mesh in meshes:
        Secret.generate().save(f"{make_folder(mesh, store)}/secret")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("--new", "needs sudo"),
        ("--undo", "needs sudo"),
        ("69-bacon-zenith --new", "only one of"),
        ("69-bacon-zenith --mesh lab", "omit --mesh"),
    ],
)
def test_it_refuses_before_it_looks_at_the_machine(arguments, reason, monkeypatch, capsys):
    monkeypatch.setattr(install, "own_uid", lambda: 1000)
    assert main.run(["install", *arguments.split()]) == 2
    assert reason in capsys.readouterr().err


@pytest.mark.parametrize(("store", "advice"), [(system_store, "omit --new"), (user_store, "covey invite")])
def test_a_new_mesh_may_not_have_the_name_of_a_membership(store, advice):
    pair(store(), "covey")
    assert install._new_mesh("lab", system_store()) == "lab"
    with pytest.raises(CoveyError, match=advice):
        install._new_mesh(None, system_store())


def test_without_a_code_the_machine_needs_a_membership():
    with pytest.raises(CoveyError, match="give the code"):
        install._stored_mesh(None, system_store())
    pair(user_store(), "lab")
    with pytest.raises(CoveyError, match="covey invite --mesh lab"):
        install._stored_mesh(None, system_store())
    pair(system_store(), "lab")
    assert install._stored_mesh(None, system_store()) == "lab"


def test_several_memberships_need_a_choice():
    pair(system_store(), "covey", "lab")
    assert install._stored_mesh("lab", system_store()) == "lab"
    for given in (None, "other"):
        with pytest.raises(CoveyError, match="one of 'covey', 'lab'"):
            install._stored_mesh(given, system_store())
