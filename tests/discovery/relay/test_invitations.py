"""Which new machines a hub joins with the members that invite them."""

from covey.discovery.relay.switchboard import MAX_GUESSES, MAX_INVITATIONS, Invitations


def test_a_new_machine_is_joined_once():
    hub = Invitations()
    assert hub.offer(69, "member")
    assert hub.take(70, 0.0) is None
    assert hub.take(69, 0.0) == "member"
    assert hub.take(69, 0.0) is None


def test_a_number_belongs_to_one_member_until_it_withdraws():
    hub = Invitations()
    assert hub.offer(69, "member")
    assert not hub.offer(69, "other")
    hub.withdraw(69, "other")
    assert not hub.offer(69, "other")
    hub.withdraw(69, "member")
    assert hub.offer(69, "other")


def test_a_number_can_be_guessed_only_a_few_times_a_minute():
    hub = Invitations()
    for _ in range(MAX_GUESSES):
        assert hub.offer(69, "member")
        assert hub.take(69, 0.0)
    assert hub.offer(69, "last")
    assert hub.take(69, 59.0) is None
    assert hub.take(69, 61.0) == "last"


def test_few_members_can_wait_at_a_time():
    hub = Invitations()
    offers = [hub.offer(number, "member") for number in range(MAX_INVITATIONS + 1)]
    assert offers == [*[True] * MAX_INVITATIONS, False]
