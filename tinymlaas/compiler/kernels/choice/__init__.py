"""Says which kernels a layer can get. Start at `table`, which lists them all."""
