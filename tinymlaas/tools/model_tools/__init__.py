"""Tools that need no farm: inspect, quantise or compress a model, and estimate its size."""
