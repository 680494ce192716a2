"""Parses text with a row in each line, and finds its columns' roles, its clock and its takes."""
