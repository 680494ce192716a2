"""Computes the features of recordings for training, and compares them with a user's own."""
