"""Checks of a project in CI, an installation, a plugin, a detector, and stored modules."""
