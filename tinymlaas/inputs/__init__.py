"""Reads the files that a user gives to a job: models, class names and uploads."""
