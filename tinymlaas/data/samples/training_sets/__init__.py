"""Lists and reads the recordings of a whole data set, with or without a model."""
