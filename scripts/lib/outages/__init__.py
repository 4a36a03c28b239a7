"""The parts of scripts/bench/outages. Each has a `table` of trials, which run its `measure` through `launch`."""
