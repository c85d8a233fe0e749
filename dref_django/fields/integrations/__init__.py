"""Support for ref fields in third-party packages that serialize rows. Each file is for one optional package."""
