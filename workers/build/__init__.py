"""The stages of one build, from the inspected model to the signed module."""
