"""Reads a whole data set without a model, for `train` and `inspect`."""
