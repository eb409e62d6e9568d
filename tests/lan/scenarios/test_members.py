"""`covey members` and `covey remove`, on machines that were paired with a code."""

import json
import shutil
import sys

import pytest

import covey

pytestmark = pytest.mark.lan

_FIREWALL = """nft -f - <<END
table inet filter {
  chain input {
    type filter hook input priority 0; policy drop;
    iif lo accept
    ct state established,related accept
    ip protocol { icmp, igmp } accept
    ip daddr 224.0.0.251 udp dport 5353 accept
  }
}
END"""
"""The defaults of ufw."""


class Machine:
    def __init__(self, host, folder):
        self.host = host
        self.name = host.name
        self.folder = folder / "config" / "covey" / "covey"
        self.variables = {"XDG_CONFIG_HOME": str(folder / "config"), "COVEY_STATE_DIR": str(folder / "state")}

    def secret(self):
        return covey.Secret.read((self.folder / "secret").read_text(), self.name)

    async def start(self, *words):
        return await self.host.start([sys.executable, "-m", "covey", *words], env=self.variables)

    async def run(self, *words):
        return await (await self.start(*words)).finish()

    async def invite(self, other, *options):
        inviting = await self.start("invite", "--json")
        code = (await inviting.read_json())["codes"][0]
        joined = await other.run("join", code, "--name", other.name, *options)
        self.invitation = await inviting.finish()
        return joined

    async def serve(self):
        return await self.start("serve", self.name, "--", "echo", "opened")

    async def may_call(self, other, wait=60):
        return "opened" in (await self.run("call", other.name, "x", "--wait", str(wait))).output

    async def members(self):
        listed = await self.run("members", "--json")
        assert listed.status == 0, listed.errors
        return [json.loads(line) for line in listed.output.splitlines()]


@pytest.fixture
def paired(lan, tmp_path):
    """Return a function that makes machines, of which the first invites the others."""

    async def paired(*names):
        first, *others = (Machine(host, tmp_path / host.name) for host in lan(list(names)).hosts)
        for other in others:
            assert (await first.invite(other)).status == 0
        return first, *others

    return paired


async def test_any_member_lists_the_machines_that_are_off(paired):
    office, cellar, _ = await paired("office", "cellar", "laptop")
    await office.serve()
    assert await cellar.may_call(office)
    members = {member["name"]: member for member in await cellar.members()}
    assert (members.pop("cellar")["is_self"], members.pop("laptop")["addresses"]) == (True, [])
    (founder,) = members.values()
    assert (founder["addresses"], founder["invited_by"]) == ([office.host.address], "")
    table = (await cellar.run("members")).output.splitlines()
    assert table[0].split() == ["NAME", "ACCOUNT", "PAIRED", "INVITED", "BY", "STATE"]
    assert any(row.startswith("laptop") and row.endswith("not running") for row in table)


@pytest.mark.promise("durable")
async def test_a_removed_machine_stays_out_until_it_is_paired_again(paired):
    office, cellar, spare, laptop = await paired("office", "cellar", "spare", "laptop")
    service = await cellar.serve()
    assert await office.may_call(cellar)
    outdated_code = (await (await spare.start("invite", "--json")).read_json())["codes"][0]
    removal = await office.run("remove", "laptop", "--json")
    assert removal.status == 0, removal.errors
    assert [member["name"] for member in json.loads(removal.output)["still_admitted_by"]] == ["spare"]

    again = await office.run("remove", "laptop")
    assert (again.status, "already removed: laptop" in again.errors) == (0, True)

    # The inviter would learn of the removal from a running member.
    service.terminate()
    await service.finish()
    refused = await cellar.run("join", outdated_code, "--replace")
    assert (refused.status, "has missed a change" in refused.errors) == (2, True)
    await cellar.serve()
    assert await spare.may_call(cellar)
    assert all(member["is_current"] for member in await office.members())

    for words in (["members"], ["status"], ["invite"], ["mqtt", "password", "plug"], ["peers"], ["doctor"]):
        done = await laptop.run(*words)
        assert (done.output + done.errors).count("covey invite") == 1, done
        assert "this machine was removed" in done.output + done.errors
    assert not await laptop.may_call(cellar, 1)
    assert (await cellar.invite(laptop)).status == 0
    assert await laptop.may_call(cellar)


@pytest.mark.promise("catching-up")
@pytest.mark.parametrize("path", ["firewall", "seed"])
async def test_a_machine_that_hears_no_broadcasts_catches_up_by_itself(paired, path):
    office, desktop, _ = await paired("office", "desktop", "laptop")
    removal = await office.run("remove", "laptop")
    assert (removal.status, "no other machine knows yet" in removal.errors) == (1, True)
    desktop.host.shell(_FIREWALL)
    if path == "seed":
        desktop.host.shell("nft insert rule inet filter input meta l4proto udp drop")
        office.variables["COVEY_SEED"] = desktop.variables["COVEY_SEED"] = office.host.address
    await office.serve()
    assert await desktop.may_call(office)


@pytest.mark.parametrize("command", ["invite", "password", "rotate", "doctor"])
async def test_a_command_that_uses_the_secret_first_learns_of_a_removal(paired, command):
    office, cellar, laptop = await paired("office", "cellar", "laptop")
    await office.serve()
    await office.run("remove", "laptop")
    match command:
        case "invite":
            assert (await cellar.invite(laptop)).status == 0
            # The laptop has run nothing, so only the inviter can have told the office of it.
            assert "laptop" in [member["name"] for member in await office.members()]
            assert await laptop.may_call(office)
        case "password":
            printed = await cellar.run("mqtt", "password", "plug", "lamp")
            assert len(set(printed.output.splitlines())) == 2
            assert printed.output == (await office.run("mqtt", "password", "plug", "lamp")).output
        case "rotate":
            assert (await cellar.run("secret", "rotate", str(cellar.folder / "secret"))).status == 0
            assert cellar.secret().successor is not None
        case "doctor":
            assert "another secret" not in (await cellar.run("doctor", "--wait", "1")).output
    assert cellar.secret() == office.secret()


async def test_without_a_node_the_files_decide(paired):
    office, _ = await paired("office", "cellar")
    expected = await office.run("mqtt", "password", "plug")
    printed = await office.run("mqtt", "password", "plug", "--interface", "absent0")
    assert (printed.status, printed.output, expected.errors) == (0, expected.output, "")
    (line,) = printed.errors.splitlines()
    assert "the members were not asked" in line


async def test_an_invitation_that_waits_during_a_removal_hands_out_the_new_secret(paired):
    office, cellar, laptop = await paired("office", "cellar", "laptop")
    await office.serve()
    inviting = await cellar.start("invite", "--json")
    code = (await inviting.read_json())["codes"][0]
    await office.run("remove", "laptop")
    await laptop.run("join", code, "--name", "laptop")
    assert (await inviting.finish()).status == 0
    assert laptop.secret() == office.secret()
    assert await laptop.may_call(office)


async def test_pairing_again_does_not_hide_the_machines_membership(paired, tmp_path):
    office, cellar = await paired("office", "cellar")
    (tmp_path / "etc").mkdir()
    cellar.folder.rename(tmp_path / "etc" / "covey")
    cellar.variables["COVEY_SYSTEM_DIR"] = str(tmp_path / "etc")
    await office.serve()
    await office.run("remove", "cellar")
    assert "`sudo covey join CODE --system` here" in (await cellar.run("members")).errors

    refused = await office.invite(cellar)
    assert (refused.status, "sudo covey join CODE --system" in refused.errors) == (2, True)
    assert not cellar.folder.exists()
    assert (await office.invite(cellar, "--system")).status == 0
    assert await cellar.may_call(office)


async def test_a_reinstalled_machine_is_told_from_its_dead_entry(paired):
    office, cellar = await paired("office", "cellar")
    (dead,) = (member["id"] for member in await office.members() if member["name"] == "cellar")
    shutil.rmtree(cellar.folder)
    await office.invite(cellar)
    assert f"covey remove {dead}" in office.invitation.errors
    await cellar.serve()
    assert await office.may_call(cellar)

    refused = await office.run("remove", "cellar")
    assert refused.status == 2
    assert f"running at {cellar.host.address}" in refused.errors
    assert refused.errors.partition("not running: covey remove ")[2].partition(" (see")[0].split() == [dead]
    removal = await office.run("remove", dead)
    assert (removal.status, f"{dead}) is removed" in removal.output) == (0, True)


async def test_a_repeated_removal_promises_no_more_than_it_knows(paired):
    office, cellar, laptop = await paired("office", "cellar", "laptop")
    for _ in range(2):
        removal = await office.run("remove", "laptop")
        assert (removal.status, "no other machine knows yet" in removal.errors) == (1, True)
    assert "not asked" not in removal.errors

    service = await cellar.serve()
    assert await office.may_call(cellar)
    assert (await office.run("remove", "laptop")).status == 0
    service.terminate()
    await service.wait()
    assert (await cellar.invite(laptop)).status == 0
    removal = await office.run("remove", "laptop")
    assert (removal.status, "not asked whether it was paired again since: cellar" in removal.errors) == (
        1,
        True,
    )

    await cellar.serve()
    assert await office.may_call(cellar)
    removal = await office.run("remove", "laptop", "--json")
    assert (removal.status, "not asked" in removal.errors) == (0, False)
    assert [member["name"] for member in json.loads(removal.output)["removed"]] == ["laptop"]


@pytest.mark.promise("copies")
async def test_a_removal_that_cannot_work_changes_nothing(paired, tmp_path):
    office, cellar, laptop = await paired("office", "cellar", "laptop")
    secret = (office.folder / "secret").read_text()

    async def refusal(machine, *words):
        done = await machine.run("remove", *words)
        assert (done.status, (machine.folder / "secret").read_text()) == (2, secret)
        return done.errors

    assert "own entry" in await refusal(cellar, "cellar")
    unknown = await refusal(office, "tablet")
    assert "names date from the pairing" in unknown
    assert any(row.startswith("laptop") and row.endswith("not running") for row in unknown.splitlines())

    laptop.variables["COVEY_SEED"] = office.variables["COVEY_SEED"] = laptop.host.address
    await laptop.serve()
    assert await office.may_call(laptop)
    assert "the only seed" in await refusal(office, "laptop")

    copy = Machine(laptop.host, tmp_path / "copy")
    shutil.copytree(office.folder, copy.folder)
    copied = await copy.start("agent", "--json")
    await copied.read_json(event="entered")
    assert "also in use on the machine to be removed" in await refusal(office, "laptop")
    copied.terminate()
    await copied.wait()

    (copy.folder / "member").unlink()
    assert "no list of members" in await refusal(copy, "cellar")
    await (await copy.start("agent", "--json")).read_json(event="entered")
    assert "add --unlisted" in await refusal(office, "cellar")


async def test_a_machine_that_has_just_lost_its_cable_counts_as_off(paired):
    office, cellar, desktop, _ = await paired("office", "cellar", "desktop", "laptop")
    for machine in (office, cellar, desktop):
        await machine.serve()
    assert await office.may_call(desktop)
    assert await office.may_call(cellar)
    desktop.host.cut()
    removal = await office.run("remove", "laptop")
    assert removal.status == 0, removal.errors
    assert "still admitted by desktop" in removal.output
