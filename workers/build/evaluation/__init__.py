"""Measures a module on the user's own samples."""
