"""Turns a newly trained model into new weights for a module that devices already run."""
