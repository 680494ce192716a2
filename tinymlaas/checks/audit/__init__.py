"""Supports audits: makes a module's evidence file, and finds the modules of a faulty compiler."""
