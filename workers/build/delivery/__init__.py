"""Signs a verified module, and makes its image for devices."""
