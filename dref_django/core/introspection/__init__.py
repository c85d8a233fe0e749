"""Inspects the project's functions, modules and users without running or loading them. Each file stands alone."""
