"""The catalog's interfaces to other programs: DNS, Prometheus, Ansible, and the agent's configuration file."""
