"""Kernels that multiply by a banded matrix, and leave out its zeros."""
