"""What `make dist` has built, as the package index shows it and as users install it."""
