"""The parts of scripts/suites/production."""
