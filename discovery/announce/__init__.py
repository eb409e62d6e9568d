"""How covey nodes on one link find each other without a connection (`docs/internals/wire/announcement.md`)."""
