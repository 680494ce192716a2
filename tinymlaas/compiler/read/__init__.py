"""Reads a model file into a `graph` of operators."""
