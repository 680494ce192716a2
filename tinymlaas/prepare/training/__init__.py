"""Trains a model from recordings: chooses its window, features and architecture for a board."""
