"""The token of the status page and its endpoints."""

import aiohttp
import pytest

from covey.endpoint import TcpAddress
from covey.errors import KeyFileError
from covey.tools.web import page_token
from covey.tools.web.page_token import PageToken
from covey.tools.web.server import StatusPage
from covey.tools.web.status import Status
from tests.marks import not_on_windows
from tests.tools.web.fakes import fake_mesh
from tests.waiting import until


@pytest.fixture
def file(tmp_path):
    return tmp_path / "state" / "token"


@pytest.fixture
def token(file, monkeypatch):
    monkeypatch.setattr(page_token, "_POLL_INTERVAL", 0.01)
    return PageToken(str(file))


@pytest.fixture
async def client(token):
    node = fake_mesh(5, 5)
    page = StatusPage(
        node, Status(node, "secret", ()), TcpAddress("127.0.0.1", 0), token=token, show_values=True
    )
    async with page as url, aiohttp.ClientSession(url.removesuffix(f"?token={token.text}")) as session:
        yield session


async def status_of(client, path, **options):
    async with client.get(path, **options) as answer:
        return answer.status


@pytest.mark.parametrize("path", ["/", "/status.json", "/metrics", "/changes", "/topic"])
async def test_each_endpoint_needs_the_token(client, token, path):
    assert await status_of(client, path) == 401
    for wrong in ("", "é", token.text[:-1]):
        assert await status_of(client, path, params={"token": wrong}) == 401
    assert await status_of(client, path, params={"token": token.text}) == 200
    for scheme, status in (("Bearer ", 200), ("", 200), ("Basic ", 401)):
        assert await status_of(client, path, headers={"Authorization": scheme + token.text}) == status
    of_a_proxy = {"Authorization": "Bearer 0123456789abcdef"}
    assert await status_of(client, path, headers=of_a_proxy) == 401
    assert await status_of(client, path, headers=of_a_proxy, params={"token": token.text}) == 200


def test_it_survives_a_restart(token, file):
    assert PageToken(str(file)).text == token.text == file.read_text().strip()


async def test_a_new_token_ends_the_streams_of_the_former_one(client, token, file, caplog):
    former = {"token": token.text}
    async with client.get("/changes", params=former) as stream:
        file.unlink()
        await stream.read()
    assert await status_of(client, "/metrics", params=former) == 401
    assert str(file) in caplog.text
    assert file.read_text().strip() not in caplog.text


@pytest.mark.parametrize("is_terminal", [False, True])
async def test_only_a_terminal_is_shown_the_token(token, monkeypatch, is_terminal):
    node = fake_mesh(5, 5)
    page = StatusPage(node, Status(node, "secret", ()), TcpAddress("127.0.0.1", 0), token=token)
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
    assert (token.text in page.directions) == is_terminal
    assert (token.path in page.directions) != is_terminal


@not_on_windows("it has no such permissions")
async def test_an_unusable_file_locks_everybody_out_until_it_is_repaired(client, token, file):
    former = token.text
    file.chmod(0o644)
    await until(lambda: not token.text)
    for text in ("", former):
        assert await status_of(client, "/metrics", params={"token": text}) == 401
    file.chmod(0o600)
    await until(lambda: token.text == former)


def test_errors_name_the_remedy(token, file):
    with pytest.raises(KeyFileError, match="--token-file"):
        PageToken(str(file / "below a file"))
    file.write_text("short")
    with pytest.raises(KeyFileError, match="delete the file"):
        PageToken(str(file))
