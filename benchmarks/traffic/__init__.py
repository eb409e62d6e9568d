"""The CPU time of ordinary traffic: values, many topics and calls."""
