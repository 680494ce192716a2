"""Runs the harness around a module: a file for each simulator, and one for processes."""
