"""Writes compiled modules, their exports and trained models into a user's folders."""
