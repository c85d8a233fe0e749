"""Edits ref fields in forms. Begin with `forms.py`."""
