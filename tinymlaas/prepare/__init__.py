"""Makes the model that is compiled; a farm runs this work in the pool `prepare`.

`frameworks` converts a model of Keras, PyTorch or scikit-learn, and `training` makes one from
recordings. `quantise` and `compression` then make it small.
It may use the packages from `compiler` down.
"""
