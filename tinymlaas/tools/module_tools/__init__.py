"""Tools for a compiled module: sign its image, rebuild it, compare layers, run it on a board."""
