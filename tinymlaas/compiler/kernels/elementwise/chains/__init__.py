"""Kernels that are generated from the formula of one element: chains, and int16 layers."""
