"""Reads the truth of samples: classes, values, masks and boxes."""
