"""MQTT's packets, topics, filters and properties, and their counterparts in covey. No I/O."""
