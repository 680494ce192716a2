"""Builds C into a library, and links it as firmware for a board."""
