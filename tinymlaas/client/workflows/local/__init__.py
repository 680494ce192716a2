"""Prepares a model without a farm: inspects, quantises or compresses it, and estimates its size."""
