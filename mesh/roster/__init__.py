"""Keeps a node's list of members in step with those of the others (`docs/internals/wire/members.md`)."""
