"""Reads the model, samples and options that a user gives, and makes an order of them."""
