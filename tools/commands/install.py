"""`covey install`: make this machine a member, and start its agent at boot."""

import json
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import click
from click.core import ParameterSource
from msgspec.structs import replace

from covey.errors import CoveyError
from covey.mesh.config import checked_mesh
from covey.security.member_files import SECRET_FILE, SYSTEM_GROUP, Store, make_folder, memberships, modes_in
from covey.security.secret import Secret
from covey.security.trust.authority import KEY_FILE
from covey.system.accounts import group_id, group_name, invoking_account, is_personal_group, own_uid
from covey.system.entries import make_folders
from covey.system.permissions import is_shared_folder
from covey.tools.advice import printable
from covey.tools.catalog.domain import DNS_PORT, domain_of
from covey.tools.doctor.resolver import DROP_IN, takes_drop_in
from covey.tools.install import checks, units
from covey.tools.install.units import AGENT, CONFIG, HTTP_PORT, JOB, TIMER
from covey.tools.options import DEFAULT_MESH, mesh_argument
from covey.tools.output import write_line, write_notice
from covey.tools.pairing.code import Code
from covey.tools.stores import writable_system_store

_COVEY = Path(sysconfig.get_path("scripts"), "covey")
_LINK = Path("/usr/local/bin/covey")
_RESOLVER = Path(DROP_IN)
_CRON = Path("/etc/cron.d/covey")
_RECEIPTS = Path("/run/covey-install")
_AUTHORITY_INVITE = "covey invite --authority DIR"


@click.command(short_help="Make this machine a member, and start its agent at boot.")
@click.argument("code", metavar="[CODE[@SEED]]", required=False)
@click.option("--new", "is_new", is_flag=True, help="Create a mesh, with this machine as its first member.")
@click.option(
    "--mesh",
    envvar="COVEY_MESH",
    show_envvar=True,
    help="The name of the new mesh, or one of this machine's several memberships.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation on a terminal.")
@click.option("--undo", is_flag=True, help="Stop the agent, and delete its units. The membership stays.")
def command(code: str | None, mesh: str | None, *, is_new: bool, yes: bool, undo: bool) -> int:
    """Make this machine a member, and start its agent, with DNS and the status page, now and at every boot.

    CODE comes from `covey invite` on a member. Without it or --new, the machine must be a member already, as after an
    upgrade or with a copied secret. This needs sudo and systemd.

    The command lists its changes first, and leaves the firewall alone. It ends with `covey doctor`, and its status.
    """
    if sum((bool(code), is_new, undo)) > 1:
        raise click.UsageError("give only one of a code, --new and --undo")
    if code and click.get_current_context().get_parameter_source("mesh") is ParameterSource.COMMANDLINE:
        raise click.UsageError("the code selects the mesh, so omit --mesh")
    if own_uid() != 0 or not os.path.isdir("/run/systemd/system"):
        raise CoveyError("this command needs sudo and systemd; for other supervisors, see docs/deployment.md")
    if undo:
        return _undo()
    checks.check_programs(_COVEY, Path(sys.executable).resolve(), Path(__file__).resolve())
    checks.check_units(AGENT, JOB, TIMER)
    # A drop-in may choose other ports.
    if not AGENT.exists() and not Path(f"{AGENT}.d").exists():
        checks.check_ports(DNS_PORT, HTTP_PORT)
    store = writable_system_store()
    if code and _receipt(code).exists():
        mesh = _receipt(code).read_text()
        code = None
    if not code:
        mesh = _new_mesh(mesh, store) if is_new else _stored_mesh(mesh, store)
    _print_plan(None if code else mesh)
    if code and (commands := checks.firewall_commands()):
        write_line(
            "This machine's firewall may stop the pairing. To open it, run these commands, and try again:"
        )
        write_line("\n".join(f"  {line}" for line in commands))
    if not yes and sys.stdin.isatty():
        click.confirm("Continue?", abort=True, err=True)

    os.umask(0o022)  # Services must be able to read the new files.
    units.run("groupadd", "--force", "--system", SYSTEM_GROUP)
    if code:
        mesh = _join(code, store)
    assert mesh is not None
    if is_new:
        Secret.generate().save(os.path.join(make_folder(mesh, store), SECRET_FILE))
    return _install(mesh, store)


def _receipt(code: str) -> Path:
    """Return the file that names the mesh of a used code, so that the same command line can be repeated."""
    return _RECEIPTS / str(Code.read(code.partition("@")[0]))


def _new_mesh(given: str | None, store: Store) -> str:
    mesh = checked_mesh(given or DEFAULT_MESH)
    if modes_in(store.folder(mesh)):
        raise CoveyError(f"this machine is already a member of {mesh!r}; to use that membership, omit --new")
    if other := memberships().get(mesh):
        raise CoveyError(f"--new would create a different mesh, and {_invitation_advice(mesh, other)}")
    return mesh


def _stored_mesh(given: str | None, store: Store) -> str:
    stored = store.meshes()
    if given and modes_in(store.folder(given)):
        return given
    if not given and len(stored) == 1:
        return stored[0]
    for mesh, other in memberships().items():
        if mesh == given or not (given or stored):
            raise CoveyError(f"this machine is no member yet, but {_invitation_advice(mesh, other)}")
    choice = f", or --mesh with one of {', '.join(map(repr, stored))}" if stored else ""
    raise CoveyError(f"give the code that `covey invite` prints on a member, or --new for a new mesh{choice}")


def _invitation_advice(mesh: str, holder: Store) -> str:
    return (
        f"{holder.holder} is a member of {mesh!r}. Run `covey invite{mesh_argument(mesh)}` as that account in a"
        f" second terminal, and then here: sudo {_COVEY} install CODE"
    )


def _print_plan(mesh: str | None) -> None:
    user = None if AGENT.exists() else invoking_account()
    files = [AGENT, JOB, TIMER, *([_RESOLVER] if _writes_resolver() else [])]
    which = "the code's mesh" if mesh is None else repr(mesh)
    write_line(f"This command will start the agent of {which}, and")
    write_line(f"  write {', '.join(map(str, files))}")
    write_line(f"  create, if missing, {CONFIG}, {_LINK} and the group {SYSTEM_GROUP}")
    write_line(f"  let that group read the membership{f', and add {user.name} to it' if user else ''}")


def _writes_resolver() -> bool:
    return units.is_ours(_RESOLVER) if os.path.lexists(_RESOLVER) else takes_drop_in()


def _join(code: str, store: Store) -> str:
    """Join as `covey join --system` does, and return the name of the mesh."""
    done = subprocess.run([_COVEY, "join", code, "--system", "--json"], stdout=subprocess.PIPE, check=False)
    if done.returncode:
        advice = "; to use this machine's membership, omit the code" if store.meshes() else ""
        raise CoveyError(f"the pairing failed, so nothing was installed{advice}")
    mesh: str = json.loads(done.stdout)["mesh"]
    make_folders(str(_RECEIPTS), 0o755)
    _receipt(code).write_text(mesh)
    return mesh


def _install(mesh: str, store: Store) -> int:
    """Do every step that is not done yet, and return the doctor's exit status."""
    trust = modes_in(store.folder(mesh))[0]
    group = _share(mesh, store)
    if not AGENT.exists() and (user := invoking_account()):
        units.run("usermod", "--append", "--groups", SYSTEM_GROUP, user.name)
        write_notice(f"{user.name} is in the group {SYSTEM_GROUP} from the next login; until then, use sudo")
    if not os.path.lexists(_LINK):
        _LINK.symlink_to(_COVEY)
    if not os.path.lexists(CONFIG):
        CONFIG.write_text("# The agent's tags, offers and services; see covey's docs/catalog.md.\n")
    for unit in (AGENT, JOB, TIMER):
        text = units.unit_text(unit, covey=str(_COVEY), mesh=mesh, trust=trust, group=group)
        units.write_marked(unit, text)
    units.run("systemctl", "daemon-reload")
    units.run("systemctl", "enable", "--quiet", AGENT.name, TIMER.name)
    units.restart_if_outdated(TIMER.name, TIMER)
    # pip writes this module again with each upgrade, and a pairing or a request may have replaced the agent's keys.
    keys = Path(store.folder(mesh)).glob(KEY_FILE)
    units.restart_if_outdated(AGENT.name, AGENT, Path(__file__), *keys, *_RECEIPTS.glob("*"))
    if _writes_resolver():
        text = f"[Resolve]\nDNS=127.0.0.1:{DNS_PORT}\nDomains=~{domain_of(mesh, None)}\n"
        units.write_marked(_RESOLVER, text)
        units.restart_if_outdated("systemd-resolved", _RESOLVER)
    if _CRON.exists():
        write_notice(f"{TIMER.name} now does the daily job of {mesh!r}, so delete its line in {_CRON}")
    invite = f"sudo covey invite --system{mesh_argument(mesh)}" if trust == "secret" else _AUTHORITY_INVITE
    write_line(printable(f"The agent of {mesh!r} runs; `sudo journalctl -u {AGENT.stem}` shows its log."))
    write_line(printable(f"To add a machine, run `{invite}`, and there `sudo {_COVEY} install CODE`."))
    return subprocess.run([_COVEY, "doctor", f"--mesh={mesh}"], check=False).returncode


def _share(mesh: str, store: Store) -> str:
    """Let services read a membership, and return their group. A group that the administrator has chosen stays."""
    status = os.stat(store.folder(mesh))
    user = invoking_account()
    is_personal = user is not None and status.st_gid == user.gid and is_personal_group(user)
    gid = group_id(SYSTEM_GROUP) if status.st_gid == 0 or is_personal else status.st_gid
    assert gid is not None
    if gid != status.st_gid or not is_shared_folder(status):
        make_folder(mesh, replace(store, group=gid))
    return group_name(gid)


def _undo() -> int:
    for unit in filter(units.is_ours, (AGENT, TIMER)):
        units.run("systemctl", "disable", "--quiet", "--now", unit.name)
    files = list(filter(units.is_ours, (AGENT, TIMER, JOB, _RESOLVER)))
    for path in files:
        path.unlink()
        write_line(f"deleted {path}")
    units.run("systemctl", "daemon-reload")
    if _RESOLVER in files:
        units.run("systemctl", "try-restart", "systemd-resolved")
    write_line(f"kept {CONFIG}, {_LINK}, the group, and the membership (sudo covey leave --system)")
    return 0
