"""Kernels that convert between floats and integers, and between scales."""
