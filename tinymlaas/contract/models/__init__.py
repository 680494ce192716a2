"""A model's summary, its classes, and how its answers are evaluated."""
