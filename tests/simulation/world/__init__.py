"""The simulated world: its clock, network, kernels and processes. It knows nothing of what covey promises."""
