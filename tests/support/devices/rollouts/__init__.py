"""Simulated fleets and their worlds, in which whole rollouts are played."""
