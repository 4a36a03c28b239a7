"""The script `run` reads the servers of HAProxy with the same code as the module."""
