"""One module per command; `covey.tools.main` imports only the one that is run."""
