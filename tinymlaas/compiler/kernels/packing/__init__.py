"""Weights that the module holds packed, and unpacks when a layer needs them."""
