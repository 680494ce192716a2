"""Runs a finished module again, from its archive alone."""
