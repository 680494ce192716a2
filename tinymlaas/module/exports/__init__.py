"""Packs a module as a library of a firmware build system."""
