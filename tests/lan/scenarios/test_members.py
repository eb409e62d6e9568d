"""`covey members` and `covey remove`, on machines that were paired with a code."""

import json
import sys

import pytest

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

    async def start(self, *words):
        return await self.host.start([sys.executable, "-m", "covey", *words], env=self.variables)

    async def run(self, *words):
        return await (await self.start(*words)).finish()

    async def invite(self, other, *options):
        inviting = await self.start("invite", "--json")
        code = (await inviting.read_json())["codes"][0]
        joined = await other.run("join", code, "--name", other.name, *options)
        await inviting.wait()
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
