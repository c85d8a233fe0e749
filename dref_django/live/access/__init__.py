"""Who a page's visitor is, and what they may watch. Begin with `rights_check.py`, which asks `live/policy.py`."""
