"""`testbed.py` queries dnsmasq with the same code as the module."""
