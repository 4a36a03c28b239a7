"""The parts of scripts/inventory-test."""
