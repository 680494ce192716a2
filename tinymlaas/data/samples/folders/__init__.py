"""Finds a folder's files, splits and annotations, and reads its logs."""
