"""Decisions about one job's table of candidates: what to build next, and what to report."""
