"""Supports runs of a compiled module: batches of samples, the original model, and timings."""
