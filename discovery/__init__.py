"""Discovery: backends that report sightings of nodes, and the directory that stores them."""
