"""The admin's pages that list and edit refs and settings. Begin with `ref_detail.py`."""
