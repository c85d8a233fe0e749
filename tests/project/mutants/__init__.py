"""`make mutants` plants small bugs in a copy of the package, and lists those that no test catches."""
