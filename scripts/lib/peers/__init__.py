"""The failover comparison of scripts/bench/kills --peers."""
