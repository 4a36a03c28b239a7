"""The steps, sites and clients of examples/pools/run."""
