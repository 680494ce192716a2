"""Finds the model that a module was built from, builds it again, and compares the two."""
