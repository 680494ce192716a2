"""Boards and cores: the shipped profiles, and the code that loads and checks any profile.

It may use `system` and `contract`.
"""
