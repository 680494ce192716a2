"""Manages the devices of a fleet, their keys, and the images and firmware sent to them."""
