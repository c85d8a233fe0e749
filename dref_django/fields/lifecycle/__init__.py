"""What happens to the refs of a row when it is inserted, saved and deleted. Begin with `saving.py`."""
