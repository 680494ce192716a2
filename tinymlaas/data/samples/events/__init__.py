"""Finds recordings with their marked events, and cuts them into the calls of a detector."""
