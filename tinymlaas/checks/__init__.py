"""Checks that run whole jobs: of a project in CI, of an installation, and of a compiler plugin."""
