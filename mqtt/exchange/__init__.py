"""What passes between a broker's clients and the mesh: messages, retained messages, wills and calls."""
