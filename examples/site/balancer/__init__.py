"""`testbed.py` reads the servers of HAProxy with the same code as the module."""
