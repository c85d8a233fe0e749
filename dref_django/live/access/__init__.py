"""Who a page's visitor is, and what proves their rights: `live/policy.py` asks here. Begin with `rights.py`."""
