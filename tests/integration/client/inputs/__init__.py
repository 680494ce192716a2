"""Tests of the forms in which models, samples and recordings arrive."""
