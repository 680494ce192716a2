"""Finds the boards that can run a model."""
