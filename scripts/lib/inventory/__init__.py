"""The parts of scripts/suites/inventories."""
