"""Kernels of classical machine learning: trees, SVMs and distances."""
