"""A node's status over HTTP: a web page, JSON for programs, and metrics for Prometheus. All are read-only.

- A node that blocks its event loop is shown as silent instead of slow once a block has lasted 30 s. With long-term
  keys, or on another link, that may also happen at its first block.
- A node that is suspended three times, at intervals below 30 s, is shown as slow.
- Rates are five-second averages, and count a message once per subscriber.
- While the page is open, the agent needs about 1.5 kB for each topic in the mesh.
- `covey_refusals_total` tracks up to 200 pairs of source and reason, and counts the rest as `others`.
"""
