"""Ref fields in packages that serialize rows. Each file serves one, and does nothing in a project without it."""
