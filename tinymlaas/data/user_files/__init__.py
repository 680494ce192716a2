"""Opens users' ZIP and NumPy files within limits."""
