"""Verifies a compiled module, runs it on a user's samples, and predicts its time on a board."""
