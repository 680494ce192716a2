"""Vendors' sources, which users supply: where they are, and which release they are."""
