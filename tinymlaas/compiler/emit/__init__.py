"""Writes a module's C file, its weights, and the list of its layers."""
