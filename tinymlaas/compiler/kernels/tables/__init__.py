"""Which kernel a layer gets: a table for each family, from `generic` to `vector`."""
