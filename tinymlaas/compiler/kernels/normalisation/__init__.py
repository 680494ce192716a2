"""Kernels that normalise each row of a tensor, other than SOFTMAX."""
