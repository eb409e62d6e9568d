"""The catalog for programs that do not know covey: DNS, Prometheus, Ansible, and the agent's configuration file."""
