"""Support for ref fields in packages that serialize rows. Each file is for one package, and is inactive without it."""
