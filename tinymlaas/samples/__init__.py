"""The user's data: its files, its samples and labels, and the features computed from it."""
