"""A node's sockets, and its connections to peers."""
