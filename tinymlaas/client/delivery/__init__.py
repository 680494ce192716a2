"""Writes compiled modules and exported packages into a user's folders."""
