"""The list of the machines that are paired with a secret. It grants no access, but decides who gets the next secret."""
