"""Computes a model's input features from recordings and images, as its compiled module does."""
