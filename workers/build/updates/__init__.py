"""Makes and verifies new weights for an updatable module."""
