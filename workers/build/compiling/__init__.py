"""Prepares a compiler's input, and completes and checks its output."""
