"""Decides what is done next and which candidate won. Its core does no I/O."""
