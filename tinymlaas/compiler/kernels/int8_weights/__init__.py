"""Kernels of float layers with int8 weights, which round their inputs to 16 bits."""
