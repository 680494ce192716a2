"""Runs a module in a simulator or on a board, gets the references' outputs, counts cycles."""
