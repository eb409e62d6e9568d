"""Memberships for tests, in memory and on disk."""

import os

from covey.security.curve.keys import CurveKeys
from covey.security.roster import store
from covey.security.roster.core import Applicant, Listing, Roster, encode
from covey.security.secret import Secret
from covey.security.sodium import public_key_of

FIRST = Secret(bytes(range(32)))
NOW = 1_800_000_000


def keys_from(random=os.urandom):
    private = random(32)
    return CurveKeys(public_key_of(private), private)


def found(name="founder", random=os.urandom):
    return Listing.founded(FIRST, keys_from(random), name, "ada", NOW)


def invite(inviter, name, random=os.urandom):
    """Return the inviter and the new member after a pairing."""
    keys = keys_from(random)
    inviter = inviter.inviting(Applicant.of(keys, name, "ada"), NOW)
    return inviter, Listing.joined(keys, Roster.decode(encode(inviter.roster)))


def mesh_of(*names):
    """Return members that all know each other. The first has invited the others."""
    founder = found(names[0])
    others = []
    for name in names[1:]:
        founder, member = invite(founder, name)
        others.append(member)
    return [founder, *(tell(founder, member) for member in others)]


def remove(remover, *removed, random=os.urandom):
    return remover.keeping(remover.roster.members.keys() - {one.id for one in removed}, random)


def view(sender, receiver):
    return sender.roster.view_for(receiver.roster.chain(receiver.id))


def tell(sender, receiver, random=os.urandom):
    """Return the receiver after one message of a comparison."""
    return receiver.hearing(sender.roster.chain(sender.id), view(sender, receiver), random)


def save(listing, folder):
    """Store a membership, and return the path of its secret."""
    os.makedirs(folder, mode=0o700, exist_ok=True)
    path = os.path.join(folder, "secret")
    store.save_new(path, listing)
    return path
