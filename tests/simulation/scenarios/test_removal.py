"""A removal stops the messages of the removed machine's `mesh://` sockets, and costs the other sockets none."""

import asyncio
from itertools import groupby

import pytest

import covey
from tests.security.roster.helpers import mesh_of, remove, save
from tests.simulation import simulated
from tests.simulation.scenarios.test_named_sockets import NAME, End, either_end_binds
from tests.simulation.scenarios.test_new_secret import collect, start

pytestmark = pytest.mark.integration


class Members:
    """The machines office, cellar and laptop, which were paired with codes."""

    def __init__(self, world, folder):
        self._world = world
        self._lan = world.link()
        self.folder = folder
        names = ("office", "cellar", "laptop")
        self._listings = dict(zip(names, mesh_of(*names), strict=True))

    async def start(self, name, kind, *, binds, **options):
        """Start a program. The machine "copy" has only the laptop's secret, and so never learns of a removal."""
        if name == "copy":
            secret = covey.Secret.read(self._listings["laptop"].roster.secret, "a copy")
        else:
            secret = covey.Secret.load(save(self._listings[name], self.folder / name))
        host = self._world.host(name, self._lan)
        end = await End.start(host, kind, binds=binds, node={"secret": secret}, **options)
        await asyncio.sleep(3)
        return end

    async def remove_laptop(self, remover):
        keeper = remover.process.node._running.enforcer.roster
        await remover.process.run(keeper.update(lambda listing: remove(listing, self._listings["laptop"])))


@pytest.fixture(autouse=True)
def own_state(tmp_path, monkeypatch):
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path / "state"))


@pytest.mark.promise("removal")
@either_end_binds
@pytest.mark.parametrize(
    "kinds", [(covey.Pub, covey.Sub), (covey.Push, covey.Pull), (covey.Dealer, covey.Router)]
)
@pytest.mark.parametrize("outage", [0, 2])
@simulated
async def test_only_the_receiver_that_stays_gets_later_messages(world, tmp_path, sender_binds, kinds, outage):
    members = Members(world, tmp_path)
    office = await members.start("office", kinds[0], binds=sender_binds)
    cellar = (await members.start("cellar", kinds[1], binds=not sender_binds)).collect()
    laptop = (await members.start("laptop", kinds[1], binds=not sender_binds)).collect()
    before = await office.send(1)
    assert laptop.numbers
    with world.cut(office.host, cellar.host):
        await members.remove_laptop(office)
        sending = asyncio.create_task(office.send(15))
        await asyncio.sleep(outage)
    after = await sending
    assert set(laptop.numbers) <= set(before)
    assert sorted(number for number in cellar.numbers if number in after) == after
    if kinds[0] is covey.Pub:
        assert cellar.numbers == before + after
    assert office.socket.connected_count() == cellar.socket.connected_count() == 1
    assert laptop.socket.connected_count() == 0


@pytest.mark.promise("removal")
@either_end_binds
@pytest.mark.parametrize("kinds", [(covey.Pub, covey.Sub), (covey.Push, covey.Pull)])
@pytest.mark.parametrize("name", ["cellar", "laptop"])
@simulated
async def test_only_the_sender_that_stays_is_heard(world, tmp_path, sender_binds, kinds, name):
    members = Members(world, tmp_path)
    office = (await members.start("office", kinds[1], binds=not sender_binds)).collect()
    sender = await members.start(name, kinds[0], binds=sender_binds)
    before = await sender.send(1)
    await members.remove_laptop(office)
    sending = asyncio.create_task(sender.send(3))
    await asyncio.sleep(15)
    assert office.numbers == (before + await sending if name == "cellar" else before)
    sending.cancel()  # A PUSH without peers waits.


@pytest.mark.parametrize("name", ["cellar", "laptop"])
@simulated
async def test_a_later_subscription_reaches_only_the_publisher_that_stays(world, tmp_path, name):
    members = Members(world, tmp_path)
    office = await members.start("office", covey.Sub, binds=True)
    publisher = await members.start(name, covey.XPub, binds=False)
    assert await publisher.process.run(publisher.socket.recv()) == b"\1"
    await members.remove_laptop(office)
    office.process.call(office.socket.subscribe, b"later")
    change = publisher.process.run(publisher.socket.recv())
    await asyncio.sleep(15)
    has_arrived = change.done() and change.result() == b"\1later"
    change.cancel()
    assert has_arrived == (name == "cellar")


@either_end_binds
@simulated
async def test_work_waits_for_a_successor_of_the_only_worker(world, tmp_path, sender_binds):
    members = Members(world, tmp_path)
    office = await members.start("office", covey.Push, binds=sender_binds)
    await members.start("laptop", covey.Pull, binds=not sender_binds)
    await members.remove_laptop(office)
    sending = asyncio.create_task(office.send(1))
    await asyncio.sleep(15)
    cellar = (await members.start("cellar", covey.Pull, binds=not sender_binds)).collect()
    sent = await sending
    await asyncio.sleep(5)
    assert cellar.numbers == sent


@pytest.mark.parametrize("had_removal", [False, True])
@simulated
async def test_a_secret_that_is_replaced_by_hand_lets_the_sender_queue_at_once(world, tmp_path, had_removal):
    members = Members(world, tmp_path)
    office = (await members.start("office", covey.Pull, binds=True)).collect()
    cellar = await members.start("cellar", covey.Push, binds=False)
    if had_removal:
        await members.remove_laptop(office)
        await asyncio.sleep(15)
    secret = covey.Secret(bytes(32))
    secret.save(tmp_path / "office" / "secret", overwrite=True)
    while not office.has_disconnected:
        assert office.process.node.peers()
        await asyncio.sleep(0.1)
    sent = await cellar.send(30)
    secret.save(tmp_path / "cellar" / "secret", overwrite=True)
    await asyncio.sleep(20)
    assert office.numbers == sent


@simulated
async def test_the_last_words_of_a_removed_machine_are_discarded(world, tmp_path):
    members = Members(world, tmp_path)
    office = await members.start("office", covey.Pull, binds=True)
    laptop = (await members.start("laptop", covey.Push, binds=False)).process
    messages = []
    office.process.run(collect(office.process.node, "status", messages))
    await laptop.run(laptop.node.last_words("status", "offline", always=True))
    await laptop.run(laptop.node.publish("status", "online", keep=True))
    await asyncio.sleep(3)
    await members.remove_laptop(office)
    await asyncio.sleep(120)
    assert [(message.data, message.deleted) for message in messages] == [(b"online", False), (b"", True)]


@pytest.mark.parametrize("delay", [5, 25, None], ids=["prompt", "late", "never"])
@simulated
async def test_a_new_secret_deletes_only_the_kept_status_of_a_machine_that_lacks_it(world, tmp_path, delay):
    mesh, paths = await start(world, tmp_path, size=3)
    keeper, display, heater = mesh.members
    await keeper.enter(keeper.call(keeper.node.keeper, "plant/", tmp_path / "keeper.db"))
    messages = []
    display.run(collect(display.node, "plant/", messages))
    for topic in ("plant/status", "plant/valve"):
        await heater.run(heater.node.last_words(topic, b"offline"))
    await heater.run(heater.node.publish("plant/status", b"online", keep=True))
    await heater.run(heater.node.retain("plant/valve", b"open"))
    await asyncio.sleep(3)
    secret = covey.Secret.generate()
    for path in paths[:2]:
        secret.save(path, overwrite=True)
    if delay is not None:
        await asyncio.sleep(delay)
        secret.save(paths[2], overwrite=True)
    await asyncio.sleep(60)

    def shown(topic):
        """Leave out repetitions: the keeper serves a value again when its publisher is gone."""
        return [data for data, _ in groupby(message.data for message in messages if message.topic == topic)]

    statuses = {5: [b"online"], 25: [b"online", b"", b"online"], None: [b"online", b""]}
    assert (shown("plant/status"), shown("plant/valve")) == (statuses[delay], [b"open"])
    found = await display.run(display.node.get("plant/"))
    assert [message.data for message in found] == ([b"open"] if delay is None else [b"online", b"open"])


@pytest.mark.promise("removal")
@simulated
async def test_connecting_again_does_not_end_a_suspension(world, tmp_path):
    members = Members(world, tmp_path)
    office = await members.start("office", covey.Push, binds=False)
    worker = (await members.start("copy", covey.Pull, binds=True)).collect()
    office.process.call(setattr, office.socket, "linger", -1)
    before = await office.send(1)
    await members.remove_laptop(office)
    await office.send(1)
    await office.process.run(office.socket.disconnect(NAME))
    await office.process.run(office.socket.connect(NAME))
    await asyncio.sleep(15)
    assert worker.numbers == before


@pytest.mark.promise("removal")
@either_end_binds
@pytest.mark.parametrize("name", ["cellar", "copy"])
@simulated
async def test_a_closing_socket_sends_its_backlog_only_to_a_member(world, tmp_path, sender_binds, name):
    members = Members(world, tmp_path)
    office = await members.start("office", covey.Push, binds=sender_binds)
    worker = await members.start(name, covey.Pull, binds=not sender_binds, rcvhwm=1)
    sent = await office.send(3, size=500_000)
    closing = office.process.run(office.socket.close(30_000))
    await asyncio.sleep(1.2)  # The removal then falls between two periodic checks of the connection.
    assert not closing.done()
    await members.remove_laptop(office)
    await asyncio.sleep(0.01)
    worker.collect()
    unsent = await closing
    await asyncio.sleep(5)
    assert (worker.numbers == sent, unsent == 0) == (name == "cellar",) * 2


@pytest.mark.promise("removal")
@pytest.mark.parametrize("name", ["cellar", "copy"])
@simulated
async def test_a_closing_socket_in_a_handshake_sends_its_backlog_only_to_a_member(world, tmp_path, name):
    members = Members(world, tmp_path)
    office = await members.start("office", covey.Push, binds=False)
    worker = (await members.start(name, covey.Pull, binds=True)).collect()
    await office.process.run(office.socket.disconnect(NAME))
    worker.process.stop()
    await office.process.run(office.socket.connect(NAME))
    sent = await office.send(0.5)
    closing = office.process.run(office.socket.close(30_000))
    await asyncio.sleep(0.1)
    await members.remove_laptop(office)
    await asyncio.sleep(0.1)
    worker.process.resume()
    unsent = await closing
    await asyncio.sleep(5)
    assert (worker.numbers, unsent) == ((sent, 0) if name == "cellar" else ([], len(sent)))
