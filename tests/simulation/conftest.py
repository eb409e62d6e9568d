import sys

collect_ignore_glob = [] if sys.platform == "linux" else ["*"]  # The world imitates Linux's socket calls.
