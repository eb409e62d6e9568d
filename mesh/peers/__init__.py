"""The peer table, the node directory and the failure detector."""
