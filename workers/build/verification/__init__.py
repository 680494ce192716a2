"""Runs a module on generated inputs, and compares it with the reference."""
