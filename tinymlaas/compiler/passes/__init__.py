"""Exact optimisations of a program: what it computes stays the same to the bit."""
