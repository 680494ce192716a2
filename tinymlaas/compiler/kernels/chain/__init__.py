"""Kernels for *cascades*: consecutive layers that take turns on a few rows, to need less RAM.

The kernels of element-wise chains are in `elementwise.chains`.
"""
