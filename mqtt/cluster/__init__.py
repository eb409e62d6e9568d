"""The protocol that lets the brokers of a mesh act as one."""
