"""`[receive]` in the agent's file."""

import json

import pytest

import covey
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.tools.catalog import inboxes
from covey.tools.catalog.config_file import AgentConfig, ConfigError, parse_config
from covey.tools.catalog.configured import Configured
from tests.waiting import until


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('models = "models"', "receive.models: needs the absolute path"),
        ("models = 1", 'write it like models = "/srv/models"'),
        ('"a/b" = FOLDER', "receive.a/b: takes up to 64 letters"),
        ("secret = FOLDER", "files/secret"),
    ],
)
def test_an_invalid_inbox_is_refused_with_its_key(tmp_path, line, message):
    text = "[receive]\n" + line.replace("FOLDER", json.dumps(str(tmp_path)))
    permissions = Permissions(offer=Patterns(("files/models", "blocks/**")))
    with pytest.raises(ConfigError, match=message):
        parse_config("agent.toml", text.encode(), permissions)


@pytest.mark.integration
async def test_an_agent_receives_only_while_its_file_says_so(tmp_path, covey_network, caplog, monkeypatch):
    monkeypatch.setattr(inboxes, "_RETRY_INTERVAL", 0.05)
    file, folder, source = tmp_path / "agent.toml", tmp_path / "models", tmp_path / "weights"
    source.write_bytes(b"1")
    section = f"[receive]\nmodels = {json.dumps(str(folder))}\n"

    def write(text):
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").replace(file)

    write("")
    async with (
        covey.Node("gpu1") as agent,
        Configured(agent, AgentConfig(), str(file), print, interval=0.01),
        covey.Node("head") as head,
    ):
        assert not agent.own_services
        folder.touch()
        write(section)
        await until(lambda: "cannot open the inbox 'models'" in caplog.text)
        folder.unlink()
        (result,) = await covey.send_files(head, source, inbox="models", wait=60)
        assert (result.machine, result.outcome) == ("gpu1", "updated")
        assert (folder / "weights").read_bytes() == b"1"
        await until(lambda: "inbox models: weights from head: updated" in caplog.text)
        write('maintenance = "new disk"\n' + section)
        await until(lambda: not agent.own_services)
