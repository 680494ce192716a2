"""Describes a result for people: its summary, hints and HTML report, for every interface."""
