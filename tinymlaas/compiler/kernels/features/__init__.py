"""Kernels from a signal to its features: FFT, sparse filters, and whole front ends."""
