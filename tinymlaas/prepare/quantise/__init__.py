"""Quantises a float model to int8 or int16x8, calibrated on the user's samples."""
