"""Plays recordings to a stream, and measures the misses and false accepts of its detector."""
