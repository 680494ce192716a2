"""Faults that are planted in modules and trees, to measure what our checks notice."""
