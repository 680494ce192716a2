"""Lays out results for a terminal."""
