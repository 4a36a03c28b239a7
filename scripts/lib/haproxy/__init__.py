"""The parts of scripts/suites/haproxy."""
