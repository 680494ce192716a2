"""Devices, their reports and keys, and rollouts."""
