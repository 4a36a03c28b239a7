"""The trials of scripts/bench/outages."""
